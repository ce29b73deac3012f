"""Each method of `Expression`, and each function of `expressions` whose value is the same in every run."""

from pyflink.table import DataTypes, EnvironmentSettings, TableEnvironment
from pyflink.table import expressions as ex
from pyflink.table.expression import (
    JsonExistsOnError,
    JsonOnNull,
    JsonQueryOnEmptyOrError,
    JsonQueryWrapper,
    JsonType,
    JsonValueOnEmptyOrError,
    TimeIntervalUnit,
    TimePointUnit,
)
from pyflink.table.expressions import col, lit
from pyflink.table.window import Over, Tumble

tables = TableEnvironment.create(EnvironmentSettings.in_batch_mode())
tables.get_config().set("parallelism.default", "1")
tables.get_config().set("table.local-time-zone", "UTC")
one = tables.sql_query("""
    SELECT 7 AS n, 0.5e0 AS x, 'a big Cat' AS s, '00420' AS z, CAST(NULL AS BOOLEAN) AS u, ARRAY[3, 1, 3] AS a,
      MAP['k', 1] AS m, CAST(ROW(1, 'b') AS ROW<id INT, tag STRING>) AS r, TIMESTAMP '2025-03-14 15:09:26' AS t,
      '{"cents": 5, "tags": ["p"]}' AS j
""")
many = tables.sql_query("""
    SELECT k, n, CAST(n AS DOUBLE) AS x, s, ARRAY[n, 1] AS a
    FROM (VALUES ('g', 1, 'p'), ('g', 4, 'q'), ('g', 4, 'r')) AS v (k, n, s)
""")
k, n, x, s, z, u, a, m, r, t, j = map(col, "knxszuamrtj")
DEFAULT = JsonValueOnEmptyOrError.DEFAULT


def show(table, **cases):
    """One query computes all cases, as texts."""
    fields = [case.cast(DataTypes.STRING()).alias(name) for name, case in cases.items()]
    with table.select(*fields).execute().collect() as rows:
        for row in rows:
            for name, value in zip(cases, row, strict=True):
                print(f"{name}: {value!r}")


def properties(of, names):
    return {name: getattr(of, name) for name in names.split()}


def as_in_sql(make, sql):
    """For what PyFlink documents, but fails to call in its JVM. There the SQL gives the value."""
    return ex.call_sql(sql) if hasattr(n, "_j_expr") else make()


def rounded(cases):
    return {name: case.round(9) for name, case in cases.items()}


show(
    one,
    plus=n + 1, plus_left=1 + n, minus=n - 1, minus_left=1 - n, times=n * 2, times_left=2 * n, divided=n / 2,
    divided_left=15 / n, rest=n % 4, rest_left=15 % n, power=n**2, power_left=2**n, negated=-n, absolute=abs(-n),
    plus_texts=s + z, plus_number=z + n, plus_literal="#" + n, plus_computed=s.upper_case + n + (n + 1),
    plus_field=r.tag + r.id, plus_sql=ex.call_sql("LOWER(z)") + n, plus_cast=n.cast(DataTypes.STRING()) + n,
    equal=n == 7, unequal=n != 7, less=n < 7, at_most=n <= 7, greater=n > 7, at_least=n >= 7,
    both=(n > 1) & u, either=(n > 1) | u, inverted=~u, not_=ex.not_(u),
    and_=ex.and_(n > 1, True, n > 9), or_=ex.or_(n > 9, False, n > 1),
    between=n.between(1, 7), not_between=n.not_between(1, 7), then=(n > 1).then("y", "no"), if_null=u.if_null(True),
    in_=n.in_(1, 7), if_then_else=ex.if_then_else(u, 1, 2), coalesce=ex.coalesce(u, False),
    null_of=ex.null_of(DataTypes.INT()), typed=lit(3, DataTypes.INT().not_null()),
    cut=s.cast(DataTypes.VARCHAR(4)), padded=z.cast(DataTypes.CHAR(7)), try_cast=s.try_cast(DataTypes.INT()),
    cut_items=ex.array(s).cast(DataTypes.ARRAY(DataTypes.VARCHAR(3))),
    **properties(u, "is_null is_not_null is_true is_false is_not_true is_not_false"),
    **rounded(properties(x, "sqrt exp ln log2 log10 sin cos tan cot asin acos atan sinh cosh tanh degrees radians")),
    **properties(n, "abs sign bin hex"),
    **rounded({"log": n.log(), "log_base": n.log(2), "log_of": ex.log(n, 3), "atan2": ex.atan2(x, n)}),
    **rounded({"pi": ex.pi(), "e": ex.e()}),
    round=(x / 3).round(2), truncate=(x * 7).truncate(), truncate_places=(x / 3).truncate(2), floor=x.floor(),
    ceil=x.ceil(), negative=ex.negative(n), rand=ex.rand(n), rand_integer=ex.rand_integer(100, n),
)
show(
    one,
    **properties(s, "char_length upper_case lower_case init_cap reverse ascii to_base64"),
    **properties(s, "md5 sha1 sha224 sha256 sha384 sha512"),
    sha2=s.sha2(224), chr=(n + 60).chr, from_base64=s.to_base64.from_base64, unhex=s.hex.unhex.decode("UTF-8"),
    concat=s.concat(z), concat_all=ex.concat(s, "-", z), concat_ws=ex.concat_ws("/", s, z),
    starts_with=s.starts_with("a"), ends_with=s.ends_with("a"), substring=s.substring(3),
    substring_length=s.substring(3, 2), substr=s.substr(3, length=2), left=s.left(3), right=s.right(3),
    trim=(" " + z + " ").trim(), trim_character=z.trim("0"), trim_leading=z.trim_leading("0"),
    trim_trailing=z.trim_trailing("0"), trim_spaces=(" " + z + " ").trim_leading(), ltrim=z.ltrim("04"),
    rtrim=z.rtrim("02"), btrim=z.btrim("0"), lpad=z.lpad(7, "*"), rpad=z.rpad(7, "*"), repeat=z.repeat(2),
    replace=s.replace("a", "o"), translate=s.translate("ab", "xy"), like=s.like("a%t"),
    like_escape=(z + "%").like("%!%", "!"), similar=s.similar("a (big|small)%"), position=lit("big").position(s),
    instr=s.instr("big"), locate=s.locate("big"), locate_in=lit("a").locate(s), locate_from=lit("a").locate(s, 2),
    overlay=s.overlay("X", 3), overlay_length=s.overlay("X", 3, 3), regexp=s.regexp("b.g"),
    regexp_count=s.regexp_count("a"), regexp_instr=s.regexp_instr("b.g"), regexp_substr=s.regexp_substr("b.g"),
    regexp_replace=s.regexp_replace("b.g", "_"), regexp_extract=s.regexp_extract("b(.)g"),
    regexp_extract_group=s.regexp_extract("b(.)g", 1), regexp_extract_all=s.regexp_extract_all("(a)(.)"),
    regexp_extract_all_group=s.regexp_extract_all("(a)(.)", 2), split=s.split(" "), split_index=s.split_index(" ", 1),
    str_to_map=("k=" + z).str_to_map(), str_to_map_delimiters=("k:" + z).str_to_map(";", ":"), elt=(n - 5).elt(s, z),
    printf=lit("%s/%d").printf(s, n), encode=s.encode("UTF-8").decode("UTF-16BE").char_length,
    parse_url=("http://h/p?q=" + z).parse_url("HOST"), parse_url_key=("http://h/p?q=" + z).parse_url("QUERY", "q"),
    url_encode=s.url_encode(), url_decode=(z + "%21").url_decode(), inet_aton=("10.0.0." + n).inet_aton(),
    inet_ntoa=n.inet_ntoa(),
)
UNITS = "year quarter month week day hour minute second milli".split()
show(
    one,
    **{unit: t + getattr(lit(2), unit) for unit in UNITS},
    **{f"{unit}s": t - getattr(lit(7), f"{unit}s") for unit in UNITS},
    to_date=lit("2025-03-14").to_date, to_time=lit("15:09:26").to_time,
    to_timestamp=lit("2025-03-14 15:09:26.5").to_timestamp, extract=t.extract(TimeIntervalUnit.MONTH),
    floor=t.floor(TimeIntervalUnit.HOUR), ceil=t.ceil(TimeIntervalUnit.MINUTE), date_format=ex.date_format(t, "d.M."),
    timestamp_diff=ex.timestamp_diff(TimePointUnit.HOUR, t, t + lit(1).day), date=ex.to_date(lit("2025-03-14")),
    date_pattern=ex.to_date(lit("14.03.2025"), lit("dd.MM.yyyy")),
    timestamp=ex.to_timestamp(lit("2025-03-14 15:09:26")),
    timestamp_pattern=ex.to_timestamp(lit("2025/03/14 15"), lit("yyyy/MM/dd HH")), instant=ex.to_timestamp_ltz(n),
    instant_seconds=ex.to_timestamp_ltz(n, 0),
    convert_tz=ex.convert_tz(lit("2025-03-14 15:09:26"), "UTC", "Asia/Tokyo"),
    from_unixtime=ex.from_unixtime(n), from_unixtime_pattern=ex.from_unixtime(n, "ss"),
    unix_seconds=ex.unix_timestamp("1970-01-02 00:00:00"), unix_timestamp_pattern=ex.unix_timestamp("1971", "yyyy"),
    overlaps=ex.temporal_overlaps(t, lit(2).hours, t + lit(1).hour, lit(2).hours), database=ex.current_database(),
    **{clock.__name__: clock().is_null for clock in (ex.current_date, ex.current_time, ex.current_timestamp)},
    **{clock.__name__: clock().is_null for clock in (ex.local_time, ex.local_timestamp, ex.unix_timestamp, ex.uuid)},
)
bitmap, other = a.bitmap_build(), ex.array(n, 1).bitmap_build()
show(
    one,
    **properties(m, "cardinality map_keys map_values map_entries"),
    field=r.tag, get=r.get("id"), get_position=r.get(1), at=a.at(2), item=m["k"], element=ex.array(n).element,
    row=ex.row(n, s), map_=ex.map_(s, n), map_from_arrays=ex.map_from_arrays(ex.array(s), ex.array(n)),
    array_append=a.array_append(n), array_prepend=a.array_prepend(n), array_contains=a.array_contains(1),
    array_position=a.array_position(1), array_remove=a.array_remove(3), array_union=a.array_union(ex.array(n)),
    array_except=a.array_except(ex.array(3)), array_intersect=a.array_intersect(ex.array(1)),
    array_max=a.array_max(), array_min=a.array_min(),
    array_slice=as_in_sql(lambda: a.array_slice(2), "ARRAY_SLICE(a, 2)"),
    array_slice_end=as_in_sql(lambda: a.array_slice(1, 2), "ARRAY_SLICE(a, 1, 2)"),
    array_concat=as_in_sql(lambda: a.array_concat(a, a), "ARRAY_CONCAT(a, a, a)"),
    array_join=as_in_sql(lambda: s.split(" ").array_join("+"), "ARRAY_JOIN(SPLIT(s, ' '), '+')"),
    array_distinct=as_in_sql(a.array_distinct, "ARRAY_DISTINCT(a)"),
    array_reverse=as_in_sql(a.array_append(n).array_reverse, "ARRAY_REVERSE(ARRAY_APPEND(a, n))"),
    array_sort=as_in_sql(a.array_sort, "ARRAY_SORT(a)"),
    array_sort_descending=as_in_sql(lambda: a.array_sort(False, True), "ARRAY_SORT(a, FALSE, TRUE)"),
    map_union=as_in_sql(lambda: m.map_union(ex.map_("k", n)), "MAP_UNION(m, MAP['k', n])"),
    object_update=as_in_sql(
        lambda: ex.object_of("Card", "id", n).object_update("id", 8),
        "OBJECT_UPDATE(OBJECT_OF('Card', 'id', n), 'id', 8)",
    ),
    is_json=j.is_json(), is_json_array=j.is_json(JsonType.ARRAY), json_exists=j.json_exists("$.cents"),
    json_exists_on_error=j.json_exists("strict $.no", JsonExistsOnError.TRUE), json_value=j.json_value("$.cents"),
    json_value_typed=j.json_value("$.cents", DataTypes.INT()) + 1,
    json_value_on_empty=j.json_value("lax $.no", DataTypes.STRING(), DEFAULT, "empty"),
    json_value_on_error=j.json_value("strict $.no", on_error=DEFAULT, default_on_error="error"),
    json_query=j.json_query("$.tags"), json_query_wrapped=j.json_query("$.tags", JsonQueryWrapper.UNCONDITIONAL_ARRAY),
    json_query_on_empty=j.json_query("lax $.no", on_empty=JsonQueryOnEmptyOrError.EMPTY_OBJECT),
    json_query_on_error=j.json_query("strict $.no", on_error=JsonQueryOnEmptyOrError.EMPTY_ARRAY),
    json_quote=s.json_quote(), json_unquote=s.json_quote().json_unquote(), json_string=ex.json_string(r),
    json_object=as_in_sql(
        lambda: ex.json_object(JsonOnNull.NULL, "u", u, "j", ex.json(j)), "JSON_OBJECT('u' VALUE u, 'j' VALUE JSON(j))"
    ),
    json_object_absent=as_in_sql(
        lambda: ex.json_object(JsonOnNull.ABSENT, "u", u), "JSON_OBJECT('u' VALUE u ABSENT ON NULL)"
    ),
    json_object_empty=as_in_sql(ex.json_object, "JSON_OBJECT()"),
    json_array=as_in_sql(lambda: ex.json_array(JsonOnNull.NULL, n, u), "JSON_ARRAY(n, u NULL ON NULL)"),
    json_array_absent=as_in_sql(lambda: ex.json_array(JsonOnNull.ABSENT, n, u), "JSON_ARRAY(n, u)"),
    json_array_empty=as_in_sql(ex.json_array, "JSON_ARRAY()"),
    **{name: getattr(bitmap, f"bitmap_{name}")(other).bitmap_to_string() for name in ("and", "andnot", "or", "xor")},
    bitmap_cardinality=bitmap.bitmap_cardinality(),
    bitmap_bytes=bitmap.bitmap_to_bytes().bitmap_from_bytes().bitmap_to_array(),
)
show(
    many.group_by(k),
    **properties(n, "sum sum0 min max count avg first_value last_value"),
    **rounded(properties(x, "stddev_pop stddev_samp var_pop var_samp")),
    list_agg=s.list_agg(), list_agg_separator=s.list_agg(";"),
    collect=k.collect, array_agg=n.array_agg, percentile=n.percentile(0.25), percentile_frequency=n.percentile(0.1, n),
    plus_key=ex.if_then_else(n.sum > 1, k, s.max) + n.sum,
)
show(many.group_by(k), distinct=n.count.distinct, sum0_distinct=n.sum0.distinct)
show(
    many.group_by(k),
    json_array_agg=ex.json_array_agg(JsonOnNull.ABSENT, n), json_object_agg=ex.json_object_agg(JsonOnNull.NULL, s, n),
)

# Flink has these only in a stream.
stream = TableEnvironment.create(EnvironmentSettings.in_streaming_mode())
stream.get_config().set("parallelism.default", "1")
stream.execute_sql("""
    CREATE TABLE timed (
      n INT, k AS 'g', s AS CHR(100 + n), a AS ARRAY[n, 1], t AS TO_TIMESTAMP_LTZ(n, 3),
      WATERMARK FOR t AS t - INTERVAL '1' HOUR
    ) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '3')
""")
timed = stream.from_path("timed")
w = col("w")
show(
    timed.window(Tumble.over(lit(1).minute).on(t).alias("w")).group_by(w),
    length=ex.timestamp_diff(TimePointUnit.SECOND, w.start, w.end),
    build=n.bitmap_build_agg().bitmap_to_string(), build_cardinality=n.bitmap_build_cardinality_agg(),
    **{name: getattr(bitmap, f"bitmap_{name}_agg")().bitmap_to_string() for name in ("and", "or", "xor")},
    **{f"{name}_count": getattr(bitmap, f"bitmap_{name}_cardinality_agg")() for name in ("and", "or", "xor")},
)
over = timed.over_window(Over.partition_by(k).order_by(t).alias("w"))
show(over, sum0=n.sum0.over(w), plus_over=s.max.over(w) + n)
show(over, lag=ex.lag(n).over(w), lag_default=ex.lag(n, 2, 0).over(w))

show(many.where(n.in_(one.select(n - 6))), in_table=s)
show(many.order_by(n.asc, s.desc).limit(2).group_by(k), ordered=s.max)
show(many.join(one.select(z, lit("g").alias("g")), (k == col("g")) & (s + z == "q00420")), joined=s)
for fields in (
    [r.flatten, r.get("id").alias("own")],
    [r.get(0), r.tag],
    [ex.with_columns(ex.range_("x", "z"), n)],
    [ex.with_columns(ex.range_(1, 2), 4)],
    [ex.without_columns(ex.range_(2, 9))],
    [ex.with_all_columns()],
):
    print(one.select(*fields).get_resolved_schema().get_column_names())
show(one, columns_as_arguments=ex.concat_ws("/", ex.with_columns(ex.range_("s", "z"))))
