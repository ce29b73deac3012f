"""The text of a function follows what it does, and is the same under every release of Python."""

import unittest
from urllib.parse import urlparse

from pyflink._job import uids

FIELD = "card"


def documented(payment: dict) -> str:
    """Has the code of a lambda below."""
    return payment[FIELD]


def of_many_forms(payment, separator="-", *, limit=3):
    parts = [part.strip() for part in payment["id"].split(separator) if part][:limit]
    if not parts:
        return None
    return f"{parts[0]!r:>8}{urlparse(payment['shop']).netloc}", -1, sorted(parts, key=lambda part: part[0])


class FunctionTextTest(unittest.TestCase):
    def test_no_release_of_python_changes_it(self):
        # A change of this value makes `weir apply` refuse every keyed program.
        self.assertEqual(uids.digest(uids._behaviour(of_many_forms)), "d8bfe8f7")

    def test_own_names_and_comments_do_not_count(self):
        self.assertEqual(uids._behaviour(documented), uids._behaviour(lambda row: row[FIELD]))

    def test_lambdas_of_one_line_are_told_apart(self):
        first, second, outer = lambda row: row[0], lambda row: row[1], lambda other: lambda row: row[0]
        texts = [uids._behaviour(function) for function in (first, second, outer, outer(None))]
        self.assertEqual([texts.index(text) for text in texts], [0, 1, 2, 0])

    def test_code_without_a_source_counts_too(self):
        self.assertNotEqual(*(uids._behaviour(eval(f"lambda row: row[{index}]")) for index in (0, 1)))
