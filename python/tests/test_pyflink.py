"""Files that import PyFlink run as they are."""

import sys
import tempfile
import unittest.mock
from pathlib import Path

import pyarrow as pa
from test_functions import evaluate, types

from weir import FunctionContext, _bundle

HEAD = """
from pyflink.common import Row
from pyflink.table import DataTypes as T
from pyflink.table.udf import *
"""


def load(code, installed=None):
    with tempfile.TemporaryDirectory() as root, unittest.mock.patch.dict(sys.modules):
        files = {"job/ported.py": code} | ({"lib/pyflink/table/udf.py": installed} if installed else {})
        for name, text in files.items():
            Path(root, name).parent.mkdir(parents=True)
            Path(root, name).write_text(text)
        with unittest.mock.patch("sys.path", [f"{root}/job", f"{root}/lib", *sys.path]):
            return _bundle.load("ported.f")


class PyFlink(unittest.TestCase):
    def test_data_types_declare_and_annotations_do_not(self):
        row = "T.ROW([T.FIELD('a b', T.MAP(T.VARCHAR(3), T.ARRAY(T.DECIMAL(5, 2).not_null())))])"
        f = load(f"{HEAD}@udf(result_type={row}, name='g')\ndef f(x: int): ...")
        self.assertEqual(types(f), (["ANY"], ["f0 ROW<`a b` MAP<STRING, ARRAY<DECIMAL(5, 2)>>>"]))
        f = load(HEAD + "f = udf(abs, ['INT NOT NULL'], T.TIMESTAMP(3), False)")
        self.assertEqual((types(f), f.deterministic), ((["INT"], ["f0 TIMESTAMP(3)"]), False))

    def test_rows_arrive_as_rows_and_return_by_name(self):
        f = load(HEAD + "f = udf(lambda r: Row(b=r.count, c=0, a=len(r.as_dict())), result_type='ROW<a INT, b INT>')")
        self.assertEqual(evaluate(f, pa.array([{"count": 7}])), ([[{"a": 1, "b": 7}]], None, {}))

    def test_map_is_a_dict_whatever_its_keys(self):
        f = load(HEAD + "f = udf(lambda r: 7 in r._ids, result_type='BOOLEAN')")
        self.assertEqual(evaluate(f, pa.array([{"_ids": [{"key": 7, "value": "van"}]}])), ([[True]], None, {}))

    def test_table_function_may_return_one_row_or_use_it_again(self):
        f = load(HEAD + "f = udtf(lambda n: Row(n, -n), result_types=[T.INT(), T.INT()])")
        self.assertEqual(evaluate(f, pa.array([1])), ([[1], [-1]], [1], {}))
        f = load(HEAD + "@udtf(result_types=T.INT())\ndef f(n):\n r = Row(0)\n for r[0] in range(n): yield r")
        self.assertEqual(evaluate(f, pa.array([3])), ([[0, 1, 2]], [3], {}))

    def test_installed_pyflink_gives_way_only_for_its_own_functions(self):
        installed = "SEVEN = 7\nclass udf:\n def __init__(self, *_): ..."
        self.assertEqual(load("from pyflink.table.udf import udf\nf = udf(abs, 'INT', 'INT')", installed)(-1), 1)
        own = "import weir\nfrom pyflink.table.udf import SEVEN\nf = weir.udf(lambda: SEVEN)"
        self.assertEqual(load(own, installed)(), 7)

    def test_other_parts_of_pyflink_import_and_fail_at_their_use(self):
        head = HEAD + "import pyflink.datastream.state\nfrom pyflink.table.expressions import col\n"
        head += "from pyflink.table import Schema\nclass Own(pyflink.datastream.MapFunction): ...\n"
        self.assertEqual(load(head + "f = udf(abs, 'INT', 'INT')")(-1), 1)
        for use, name in [("col('a')", "expressions.col"), ("Schema.new_builder()", "table.Schema")]:
            self.assertRaisesRegex(_bundle.Refused, f"udf, udtf and udaf of PyFlink.*{name}", load, head + use)

    def test_table_aggregates_import_and_fail_at_their_use(self):
        head = "from pyflink.table import TableAggregateFunction as Base\nfrom pyflink.table.udf import udf, udtaf\n"
        self.assertEqual(load(head + "class Top(Base): ...\nf = udf(abs, 'INT', 'INT')")(-1), 1)
        self.assertRaisesRegex(_bundle.Refused, "UNNEST", load, head + "f = udtaf(Base())")

    def test_context_names_its_task_and_says_what_it_does_not_know(self):
        context = FunctionContext(3, task_name="scores")
        self.assertEqual((context.get_task_name(), context.get_index_of_this_subtask()), ("scores", 3))
        self.assertRaisesRegex(NotImplementedError, "parallelism", context.get_number_of_parallel_subtasks)

    def test_job_parameters_are_read_in_both_forms(self):
        for text in ["a:1, url:'http://h,''x'''", "{a: 1, url: \"http://h,'x'\"}", "a:1,\"url:'http://h,''x'''\""]:
            get = FunctionContext(0, text).get_job_parameter
            self.assertEqual([get("a", ""), get("url", ""), get("b", "2")], ["1", "http://h,'x'", "2"])
        self.assertRaisesRegex(ValueError, "key:value", FunctionContext(0, "a=1").get_job_parameter, "a", "")
