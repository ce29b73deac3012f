"""A lineage server and a collector, which read what Weir sends with OpenLineage's and OpenTelemetry's libraries.

Arguments: a directory, and that of the certificates. It prints its ports for HTTP, gRPC, and gRPC with mutual TLS.
It appends what it has read to `events` and `spans` as JSON lines, and the bodies to `raw`. While there is a file
`down`, HTTP answers with 503.
"""

# The libraries are only in the environment of `scripts/python-readers`.
# mypy: disable-error-code="import-not-found, import-untyped"

import gzip
import json
import sys
import typing
import uuid
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import attr
import grpc
from openlineage.client import event_v2, facet_v2
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

DIRECTORY, CERTIFICATES = map(Path, sys.argv[1:])
AUTHORIZATION = "Bearer planted-key"
FACETS = {
    "columnLineage": facet_v2.column_lineage_dataset.ColumnLineageDatasetFacet,
    "errorMessage": facet_v2.error_message_run.ErrorMessageRunFacet,
    "jobType": facet_v2.job_type_job.JobTypeJobFacet,
    "processing_engine": facet_v2.processing_engine_run.ProcessingEngineRunFacet,
    "schema": facet_v2.schema_dataset.SchemaDatasetFacet,
    "tags": facet_v2.tags_run.TagsRunFacet,
}


def append(name: str, line: bytes) -> None:
    with (DIRECTORY / name).open("ab", buffering=0) as file:
        file.write(line + b"\n")


def build(kind: Any, value: Any) -> Any:
    """Makes an object of the client's class. A field that is missing, unknown or of another type raises an error."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin is list:
        return [build(arguments[0], item) for item in value]
    if origin is dict:
        are_facets = arguments[1].__name__.endswith("Facet")
        return {key: build(FACETS[key] if are_facets else arguments[1], item) for key, item in value.items()}
    if origin is not None:
        return build(arguments[0], value)
    if not attr.has(kind):
        assert isinstance(value, str), value
        return kind(value)
    hints, fields = typing.get_type_hints(kind), dict(value)
    for key in hints.keys() & {"schemaURL", "_schemaURL"}:
        assert fields.pop(key) == kind._get_schema(), value
    return kind(**{key.lstrip("_"): build(hints[key], item) for key, item in fields.items()})


def read_event(body: bytes) -> None:
    event = build(event_v2.RunEvent, json.loads(body))
    assert uuid.UUID(event.run.runId).version == 7
    append("raw", body)
    append("events", body)


def read_spans(request: Any) -> None:
    append("raw", request.SerializeToString())
    for of_resource in request.resource_spans:
        for span in (span for of_scope in of_resource.scope_spans for span in of_scope.spans):
            assert (len(span.trace_id), len(span.span_id)) == (16, 8)
            assert 0 < span.start_time_unix_nano <= span.end_time_unix_nano
            pairs = [*of_resource.resource.attributes, *span.attributes]
            line = {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in pairs}
            line.update(name=span.name, id=(span.trace_id + span.span_id).hex())
            line.update(parent=(span.trace_id + span.parent_span_id).hex())
            append("spans", json.dumps(line).encode())


class Http(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        is_down = (DIRECTORY / "down").exists()
        if self.path.startswith("/hook"):
            append("hook", body)
        elif not is_down:
            assert self.headers["Authorization"] == AUTHORIZATION
            route = (self.path, self.headers["Content-Type"])
            if route == ("/v1/traces", "application/x-protobuf"):
                read_spans(trace_service_pb2.ExportTraceServiceRequest.FromString(body))
            else:
                assert route == ("/api/v1/lineage", "application/json"), route
                read_event(body)
        self.send_response_only(503 if is_down else 200)
        self.end_headers()


class Grpc:
    def Export(self, request: Any, context: Any) -> Any:
        assert dict(context.invocation_metadata())["authorization"] == AUTHORIZATION
        read_spans(request)
        return trace_service_pb2.ExportTraceServiceResponse()


def main() -> None:
    collector = grpc.server(ThreadPoolExecutor(1))
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(Grpc(), collector)
    key, certificate, authority = ((CERTIFICATES / name).read_bytes() for name in ("node.key", "node.pem", "ca.pem"))
    tls = grpc.ssl_server_credentials([(key, certificate)], authority, require_client_auth=True)
    ports = collector.add_insecure_port("127.0.0.1:0"), collector.add_secure_port("127.0.0.1:0", tls)
    collector.start()
    server = HTTPServer(("127.0.0.1", 0), Http)
    print(server.server_port, *ports, flush=True)
    server.serve_forever()


main()
