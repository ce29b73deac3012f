"""The reports are those on which the published figures were measured."""

import unittest

from bench.harness.truck_reports import truck_report

FIRST = (
    '{"truck_id":"TRK-1050796","shipment_id":"SHP-46458081","region":"us-east",'
    '"lat":44.510002,"lon":10.178597,"speed_kmh":50.6,"heading_deg":4,"status":"REFUELLING",'
    '"driver_id":"D125398","event_time":1767225600000,"received_at":"2026-01-01T00:00:00.000Z"}'
)
MILLIONTH = (
    '{"truck_id":"TRK-1013657","shipment_id":"SHP-87210759","region":"eu-south",'
    '"lat":38.451657,"lon":20.128676,"speed_kmh":8.7,"heading_deg":148,"status":"LOADING",'
    '"driver_id":"D106828","event_time":1767225699846,"received_at":"2026-01-01T00:01:39.999Z"}'
)


class TruckReports(unittest.TestCase):
    def test_no_byte_has_changed(self) -> None:
        self.assertEqual(truck_report(0).json, FIRST)
        self.assertEqual(truck_report(999_999).json, MILLIONTH)
