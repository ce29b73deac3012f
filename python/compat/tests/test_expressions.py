"""Expressions and types, with the planner of $WEIR_BINARY and without a job."""

import copy
import pickle
import unittest

from pyflink.table import DataTypes, EnvironmentSettings, TableEnvironment, expressions
from pyflink.table.expression import Expression, TimeIntervalUnit
from pyflink.table.expressions import call, col, lit, not_, range_, with_columns
from pyflink.table.types import RowField, RowType
from pyflink.table.udf import udf
from pyflink.util.exceptions import TableException


class Expressions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.tables = TableEnvironment.create(EnvironmentSettings.in_batch_mode())
        cls.table = cls.tables.sql_query("SELECT '4' AS s, 2 AS n, CAST(ROW(1, 'b') AS ROW<id INT, tag STRING>) AS r")

    def test_arguments_reach_the_sql(self):
        text = col("s")
        self.assertEqual(str(text.trim("0")), "TRIM(BOTH '0' FROM `s`)")
        self.assertEqual(str(text.like("a!%", escape="!")), "(`s` LIKE 'a!%' ESCAPE '!')")
        self.assertEqual(str(text.cast(DataTypes.VARCHAR(4))), "CAST(`s` AS VARCHAR(4))")
        self.assertEqual(str(col("n").seconds), "(`n` * INTERVAL '1' SECOND)")
        self.assertEqual(str(expressions.lead(text, default="").over(col("w"))), "LEAD(`s`, 1, '') OVER `w`")
        self.assertRaises(TypeError, text.if_null, "a", "b")

    def test_plus_goes_by_the_types_of_both_sides(self):
        s, n, r = map(col, "snr")
        sums = [s + n, n + s, n + n, r.tag + n, r.id + n, (n + 1) + s.upper_case, r.get(1) + n]
        types = self.table.select(*sums).get_schema().get_field_data_types()
        self.assertEqual(types, ["STRING", "STRING", "INT", "STRING", "INT", "STRING", "STRING"])

    def test_plus_knows_the_type_of_a_key_by_its_alias(self):
        groups = self.table.group_by(col("s").alias("k"), (col("n") % 2).alias("odd"))
        sums = groups.select(col("k") + col("n").sum, col("odd") + col("n").sum, col("odd") + col("k").upper_case)
        self.assertEqual(sums.get_schema().get_field_data_types(), ["STRING", "INT", "STRING"])

    def test_plus_is_resolved_in_the_arguments_and_the_result_of_a_function(self):
        shout = udf(str.upper, result_type="STRING")
        sql = self.table._sql_of(shout(col("s") + col("n")) + col("n"))
        self.assertEqual(sql, f"CONCAT({shout._name}(CONCAT(`s`, `n`)), `n`)")

    def test_plus_of_a_text_without_a_table_is_no_sum(self):
        with self.assertRaises(TableException):
            self.table.select(Expression(str(col("s") + col("n"))))

    def test_ranges_and_rows_stand_for_several_columns(self):
        self.assertEqual(self.table.drop_columns(with_columns(range_(1, "n")))._names(), ["r"])
        self.assertEqual(self.table.select(col("r").flatten.alias("a", "b"), lit(1))._names(), ["a", "b", "_c2"])
        self.assertEqual(self.table._sql_of(call("f", col("*"))), "`f`(`s`, `n`, `r`)")
        self.assertEqual(self.table._sql_of(call("count", col("*"))), "`COUNT`(*)")
        for wrong in (with_columns(4), col("r").get(2), col("r").flatten.alias("a")):
            self.assertRaises(ValueError, self.table.select, wrong)

    def test_several_columns_are_no_operand(self):
        both = with_columns("s", "n")
        self.assertRaisesRegex(ValueError, "stands for 2 columns", self.table.order_by, both.desc)
        self.assertRaisesRegex(ValueError, "stands for 2 columns", self.table.select, col("r").flatten.is_null)
        self.assertEqual(self.table._sql_of(with_columns("n").desc), "`n` DESC")
        self.assertEqual(self.table._sql_of(call("f", both)), "`f`(`s`, `n`)")

    def test_distinct_leaves_names_as_they_are(self):
        self.assertEqual(str(call("top (3)", col("n")).distinct), "`top (3)`(DISTINCT `n`)")
        self.assertRaisesRegex(TypeError, "follows an aggregate", lambda: col("count(n)").distinct)

    def test_one_delimiter_of_a_map_has_no_effect_as_on_pyflink(self):
        self.assertEqual(str(col("s").str_to_map(";")), "STR_TO_MAP(`s`)")
        self.assertEqual(str(col("s").str_to_map(key_value_delimiter=":")), "STR_TO_MAP(`s`)")

    def test_upgrade_steps_give_the_query_of_0_3(self):
        s, n, r = map(col, "snr")
        table = self.table.select(r.get("tag").alias("_c0"), s.cast(DataTypes.STRING()), not_(n > 1))
        items = "`r`.`tag` AS `_c0`, CAST(`s` AS STRING) AS `_c1`, (NOT (`n` > 1)) AS `_c2`"
        self.assertEqual(table._text, f"SELECT {items} FROM {self.table._from()}")

    def test_mistakes_and_what_is_not_built_are_named(self):
        n = col("n")
        self.assertRaisesRegex(TypeError, "property", lambda: n.abs())
        self.assertRaisesRegex(TypeError, "follows an aggregate", lambda: n.distinct)
        self.assertRaisesRegex(TypeError, "iterated", list, n)
        self.assertRaisesRegex(NotImplementedError, "as_argument", n.as_argument, "x")
        self.assertRaisesRegex(NotImplementedError, "DAY_TO_HOUR", n.extract, TimeIntervalUnit.DAY_TO_HOUR)

    def test_star_import_gives_the_functions(self):
        self.assertLessEqual({"concat", "current_timestamp", "row"}, set(expressions.__all__))

    def test_row_type_grows_in_place(self):
        row = RowType([RowField("id", DataTypes.INT())])
        row.add("tag", DataTypes.VARCHAR(2))
        for same in (row, copy.copy(row), pickle.loads(pickle.dumps(row))):
            self.assertEqual((same.names, len(same), same["tag"].data_type), (["id", "tag"], 2, "STRING"))
            self.assertEqual(DataTypes.ARRAY(same), "ARRAY<ROW<`id` INT, `tag` STRING>>")
        self.assertEqual(str(col("r").cast(row)), "CAST(`r` AS ROW<`id` INT, `tag` VARCHAR(2)>)")
        self.assertEqual(self.tables.from_elements([(1, "a")], row)._names(), ["id", "tag"])
        made = self.table.select(udf(lambda: (1, "a"), result_type=row)().flatten)
        self.assertEqual(made.get_schema().get_field_data_types(), ["INT", "STRING"])
