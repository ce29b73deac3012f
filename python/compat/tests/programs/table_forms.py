"""Windows of rows, a schema that leaves a field out, and functions in their less usual places."""

import datetime

from pyflink.common import Row, Types
from pyflink.datastream import StreamExecutionEnvironment
from pyflink.table import AggregateFunction, DataTypes, EnvironmentSettings, Schema, StreamTableEnvironment
from pyflink.table.expressions import call, col, row_interval
from pyflink.table.udf import udaf, udtf
from pyflink.table.window import Slide, Tumble


class Span(AggregateFunction):
    def create_accumulator(self):
        return []

    def accumulate(self, seen, cents):
        seen.append(cents)

    def get_value(self, seen):
        return Row(min(seen, default=None), max(seen, default=None))

    def get_result_type(self):
        return DataTypes.ROW([DataTypes.FIELD("least", DataTypes.INT()), DataTypes.FIELD("most", DataTypes.INT())])

    def get_accumulator_type(self):
        return DataTypes.ARRAY(DataTypes.INT())


def plain(value):
    return list(map(plain, value)) if isinstance(value, Row) else value


def show(table):
    with table.execute().collect() as rows:
        print(table.get_schema().get_field_names(), sorted(map(plain, rows)))


env = StreamExecutionEnvironment.get_execution_environment()
env.set_parallelism(1)
tables = StreamTableEnvironment.create(env, EnvironmentSettings.in_streaming_mode())
stream = env.from_collection([("ab"[n % 2], n) for n in range(11)], Types.ROW([Types.STRING(), Types.INT()]))
schema = Schema.new_builder().column_by_expression("cents", "f1 * 2").column("f0", DataTypes.STRING())
payments = tables.from_data_stream(stream, schema.column_by_expression("seen", "PROCTIME()").build())
print(payments.get_schema().get_field_names())

for window in (Tumble.over(row_interval(2)), Slide.over(row_interval(3)).every(row_interval(2))):
    groups = payments.window(window.on(col("seen")).alias("w")).group_by(col("f0"), col("w"))
    show(groups.select(col("f0"), col("cents").sum.alias("cents"), (col("cents").count + 1).alias("n")))

first = payments.where(col("cents") == 2)
tables.create_temporary_function("span", Span())
show(first.group_by(col("f0")).select(call("span", col("cents")).alias("span")))
show(first.group_by(col("f0")).aggregate(udaf(Span())(col("cents")).alias("a", "b")).select(col("f0"), col("b")))
pair = udtf(lambda card: Row(card, 1), result_types=[DataTypes.STRING(), DataTypes.INT()])
show(first.select(pair(col("f0")).alias("pair")))
show(tables.from_elements([(datetime.time(1, 2, 3, 456000),)], DataTypes.ROW([DataTypes.FIELD("t", DataTypes.TIME())])))
