"""Makes every public name of PyFlink importable from its place. One that Weir lacks fails at its use."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from operator import attrgetter
from types import ModuleType
from typing import Any

from pyflink import _unbuilt

_NO_JVM = "Weir has no JVM: use the Python API, or options of a SQL table."
_IN_SQL = "Declare a table with {} in `execute_sql`, and convert between it and the stream."
_THROUGH_KAFKA = "Use KafkaSource and KafkaSink, or call the system's own client in a function."
_STATEMENT = "Give the statement itself to `execute_sql`."
_INTERNAL = "It is a part of PyFlink's inner workings: use the methods of streams and tables."
_IN_QUERY = "Write it in SQL, with `sql_query` or `call_sql`."
_ASYNC = "Make the call in `map`, and raise the parallelism."

# The modules of which Weir has nothing, each with the nearest way and its names.
MODULES = {
    "common.config_options": ("Name the key as a text in Configuration.", "ConfigOption ConfigOptions"),
    "common.input_dependency_constraint": ("Remove it: all tasks start together.", "InputDependencyConstraint"),
    "common.io": ("Use FileSource.", "InputFormat"),
    "common.execution_mode": ("Remove it: all exchanges are pipelined.", "ExecutionMode"),
    "common.serializer": ("Declare a type with Types.", "TypeSerializer VoidNamespaceSerializer void"),
    "common.utils": (_NO_JVM, "JavaObjectWrapper"),
    "datastream.async_data_stream": (_ASYNC, "AsyncDataStream"),
    "datastream.async_retry_predicates": (
        _ASYNC,
        "empty_result_predicate has_exception_predicate exception_type_predicate",
    ),
    "datastream.async_retry_strategies": (
        _ASYNC,
        "RetryPredicate NoRetryStrategy FixedDelayRetryStrategy ExponentialBackoffDelayRetryStrategy",
    ),
    "datastream.connectors.cassandra": (
        "Call Cassandra's client in a function.",
        "ConsistencyLevel MapperOptions ClusterBuilder CassandraCommitter CassandraFailureHandler CassandraSink",
    ),
    "datastream.connectors.dynamic_kafka": (
        "Use a KafkaSource for each cluster, and `union`.",
        ("KafkaMetadataService SingleClusterTopicMetadataService KafkaStreamSubscriber KafkaStreamSetSubscriber "
         "StreamPatternSubscriber KafkaRecordDeserializationSchema DynamicKafkaSource DynamicKafkaSourceBuilder"),
    ),
    "datastream.connectors.elasticsearch": (
        _IN_SQL.format("the connector 'elasticsearch-7'"),
        ("FlushBackoffType ElasticsearchEmitter ElasticsearchSinkBuilderBase Elasticsearch6SinkBuilder "
         "Elasticsearch7SinkBuilder ElasticsearchSink"),
    ),
    "datastream.connectors.hybrid_source": ("Read both sources, and use `union`.", "HybridSource HybridSourceBuilder"),
    "datastream.connectors.kinesis": (
        _IN_SQL.format("the connector 'kinesis'"),
        ("KinesisShardAssigner KinesisDeserializationSchema WatermarkTracker FlinkKinesisConsumer "
         "PartitionKeyGenerator KinesisStreamsSink KinesisStreamsSinkBuilder KinesisFirehoseSink "
         "KinesisFirehoseSinkBuilder"),
    ),
    "datastream.connectors.pulsar": (
        _THROUGH_KAFKA,
        ("StartCursor StopCursor RangeGenerator PulsarSource PulsarSourceBuilder TopicRoutingMode MessageDelayer "
         "PulsarSink PulsarSinkBuilder PulsarDeserializationSchema PulsarSerializationSchema SubscriptionType"),
    ),
    "datastream.connectors.rabbitmq": (_THROUGH_KAFKA, "RMQConnectionConfig RMQSource RMQSink"),
    "datastream.formats.avro": (
        _IN_SQL.format("the format 'avro'"),
        ("AvroSchema GenericRecordAvroTypeInfo AvroInputFormat AvroBulkWriters AvroRowDeserializationSchema "
         "AvroRowSerializationSchema"),
    ),
    "datastream.formats.orc": (_IN_SQL.format("the format 'parquet'"), "OrcBulkWriters"),
    "datastream.formats.parquet": (
        _IN_SQL.format("the format 'parquet'"),
        "AvroParquetReaders AvroParquetWriters ParquetColumnarRowInputFormat ParquetBulkWriters",
    ),
    "datastream.slot_sharing_group": ("Remove it: Weir places the tasks itself.", "MemorySize SlotSharingGroup"),
    "datastream.utils": (
        _NO_JVM,
        ("ResultTypeQueryable create_hadoop_configuration create_java_properties convert_to_python_obj "
         "pickled_bytes_to_python_obj"),
    ),
    "find_flink_home": (_NO_JVM, "_find_flink_home"),
    "java_gateway": (
        _NO_JVM,
        "get_gateway launch_gateway is_launch_gateway_disabled import_flink_view PythonFunctionFactory Watchdog",
    ),
    "serializers": (
        "Values without a declared type are pickled for you.",
        ("SpecialLengths IterableSerializer VarLengthDataSerializer PickleSerializer BatchedSerializer read_int "
         "write_int"),
    ),
    "table.compiled_plan": (_STATEMENT, "CompiledPlan"),
    "table.descriptors": (
        "Use CREATE TABLE or TableDescriptor.",
        "Descriptor Rowtime Schema Kafka Json Csv FileSystem OldCsv",
    ),
    "table.functions": (
        "Use the aggregate of SQL with that name.",
        ("AvgAggFunction Count1AggFunction CountAggFunction DecimalSum0AggFunction FirstValueAggFunction "
         "FirstValueWithRetractAggFunction FloatSum0AggFunction IntSum0AggFunction LastValueAggFunction "
         "LastValueWithRetractAggFunction ListAggFunction ListAggWithRetractAggFunction "
         "ListAggWsWithRetractAggFunction MaxAggFunction MaxWithRetractAggFunction MinAggFunction "
         "MinWithRetractAggFunction Sum0AggFunction SumAggFunction SumWithRetractAggFunction WelfordM2AggFunction"),
    ),
    "table.model_descriptor": ("Use CREATE MODEL in `execute_sql`.", "ModelDescriptor"),
    "table.module": ("Remove it: Weir has only the module core.", "HiveModule Module ModuleEntry"),
    "table.plan_reference": (
        _STATEMENT,
        "PlanReference FilePlanReference JsonContentPlanReference BytesContentPlanReference",
    ),
    "table.resolved_expression": ("Use Expression.", "ResolvedExpression"),
    "table.serializers": (_INTERNAL, "ArrowSerializer"),
    "table.sql_dialect": ("Remove it: Weir has only Flink's default dialect.", "SqlDialect"),
    "table.table_pipeline": ("Use `execute_insert` or a statement set.", "TablePipeline"),
    "table.utils": (
        _INTERNAL,
        ("arrow_to_pandas pandas_to_arrow pickled_bytes_to_python_converter to_expression_jarray "
         "tz_convert_from_internal tz_convert_to_internal"),
    ),
    "util.api_stability_decorators": (
        "Remove the decorator.",
        "BaseAPIStabilityDecorator Deprecated Experimental Internal PublicEvolving Public",
    ),
    "util.java_utils": (
        _NO_JVM,
        ("to_jarray to_j_duration from_j_duration load_java_class is_instance_of get_j_env_configuration "
         "get_field_value get_field invoke_method is_local_deployment add_jars_to_context_class_loader "
         "to_j_explain_detail_arr create_url_class_loader"),
    ),
}

# The same for what other modules lack, unless they name a way themselves.
LACKED = {
    "common.typeinfo": ("Use Types.SQL_TIMESTAMP() and its like.", "SqlTimeTypeInfo"),
    "datastream.data_stream": (_INTERNAL, "WINDOW_STATE_NAME"),
    "datastream.functions": (
        _INTERNAL,
        ("AsyncFunctionDescriptor FunctionWrapper InternalIterableAllWindowFunction InternalIterableWindowFunction "
         "InternalIterableProcessAllWindowFunction InternalIterableProcessWindowFunction "
         "InternalProcessAllWindowContext InternalProcessWindowContext InternalSingleValueAllWindowFunction "
         "InternalSingleValueProcessAllWindowFunction InternalSingleValueProcessWindowFunction "
         "InternalSingleValueWindowFunction InternalWindowFunction PassThroughAllWindowFunction "
         "PassThroughWindowFunction ReduceFunctionWrapper"),
    ),
    "datastream.window": (_INTERNAL, "Min WindowOperationDescriptor long_to_int_with_bit_mixing mod_inverse"),
    "table.catalog": ("Use CREATE MODEL in `execute_sql`.", "CatalogModel"),
    "table.table": (_IN_QUERY, "AggregatedTable FlatAggregateTable"),
    "table.types": (
        "Make the type with DataTypes.",
        ("ArrayType AtomicType BigIntType BinaryType BooleanType CharType DateType DayTimeIntervalType DecimalType "
         "DoubleType FloatType FractionalType IntType IntegralType ListViewType LocalZonedTimestampType MapType "
         "MapViewType MultisetType NullType NumericType RawType Resolution SmallIntType TimeType TimestampType "
         "TinyIntType VarBinaryType VarCharType YearMonthIntervalType ZonedTimestampType create_arrow_schema "
         "from_arrow_type to_arrow_type"),
    ),
    "table.udf": (
        "Use `udf`, `udtf` or `udaf`.",
        ("DelegatingAsyncScalarFunction DelegatingPandasAggregateFunction DelegatingScalarFunction "
         "DelegationTableFunction ImperativeAggregateFunction PandasAggregateFunctionWrapper "
         "UserDefinedAggregateFunctionWrapper UserDefinedAsyncScalarFunctionWrapper UserDefinedFunction "
         "UserDefinedFunctionWrapper UserDefinedScalarFunctionWrapper UserDefinedTableFunctionWrapper"),
    ),
    "table.window": (
        "Begin with Tumble, Slide, Session or Over.",
        ("OverWindowPartitioned OverWindowPartitionedOrdered OverWindowPartitionedOrderedPreceding SessionWithGap "
         "SessionWithGapOnTime SlideWithSize SlideWithSizeAndSlide SlideWithSizeAndSlideOnTime TumbleWithSize "
         "TumbleWithSizeOnTime"),
    ),
    "util.exceptions": (
        _NO_JVM,
        "capture_java_exception convert_py4j_exception exception_mapping install_exception_handler install_py4j_hooks",
    ),
}
_CONVERSIONS = "need_conversion to_internal_type from_internal_type"
_SQL_CONVERSIONS = "need_conversion to_sql_type from_sql_type"
_NO_EFFECT = "Remove the call: Weir has no such setting."
_BY_BUILDER = "Begin with for_row_format."
_SHOW = "Use CREATE, ALTER, DROP, SHOW and DESCRIBE in `execute_sql`."
# The same for the members of classes, by module and class.
LACKED_MEMBERS = {
    "common.configuration": {"Configuration": ("Split the text yourself.", "parse_list_value")},
    "common.restart_strategy": {
        "RestartStrategies": (
            "Use fixed_delay_restart and its like.",
            ("NoRestartStrategyConfiguration FixedDelayRestartStrategyConfiguration "
             "FailureRateRestartStrategyConfiguration FallbackRestartStrategyConfiguration"),
        ),
    },
    "common.serialization": {"RowDataBulkWriterFactory": (_INTERNAL, "get_row_type")},
    "common.typeinfo": {
        "TypeInformation": (_INTERNAL, _CONVERSIONS),
        "BasicTypeInfo": (
            "Use Types.STRING() and its like.",
            " ".join(
                f"{kind}_TYPE_INFO"
                for kind in "STRING BOOLEAN BYTE SHORT INT LONG FLOAT DOUBLE CHAR BIG_INT BIG_DEC INSTANT".split()
            ),
        ),
    },
    "datastream.checkpoint_storage": {
        "JobManagerCheckpointStorage": (_NO_EFFECT, "get_max_state_size"),
        "FileSystemCheckpointStorage": (_NO_EFFECT, "get_min_file_size_threshold get_write_buffer_size"),
    },
    "datastream.connectors.file_system": {
        "FileSink": (_BY_BUILDER, "get_transformer BaseBuilder RowFormatBuilder BulkFormatBuilder"),
        "StreamingFileSink": (_BY_BUILDER, "DefaultRowFormatBuilder DefaultBulkFormatBuilder"),
    },
    "datastream.connectors.kafka": {"KafkaSink": (_INTERNAL, "get_transformer")},
    "datastream.data_stream": {"KeyedStream": (_INTERNAL, "AccumulateType")},
    "datastream.state": {"StateTtlConfig": (_NO_EFFECT, "get_cleanup_strategies CleanupStrategies")},
    "datastream.state_backend": {
        "EmbeddedRocksDBStateBackend": (
            _NO_EFFECT,
            ("get_db_storage_paths is_incremental_checkpoints_enabled get_predefined_options get_options "
             "get_number_of_transfer_threads"),
        ),
    },
    "datastream.window": {
        "TimeWindowSerializer": (_INTERNAL, "serialize deserialize"),
        "CountWindowSerializer": (_INTERNAL, "serialize deserialize"),
        "GlobalWindowSerializer": (_INTERNAL, "serialize deserialize"),
        "ContinuousEventTimeTrigger": (_INTERNAL, "register_next_fire_timestamp"),
        "ContinuousProcessingTimeTrigger": (_INTERNAL, "register_next_fire_timestamp"),
    },
    "table.catalog": {
        "Catalog": (
            _SHOW,
            ("list_materialized_tables get_partition partition_exists create_partition drop_partition alter_partition "
             "list_procedures get_procedure alter_function list_models get_model model_exists drop_model rename_model "
             "create_model alter_model get_table_statistics get_table_column_statistics get_partition_statistics "
             "bulk_get_partition_statistics get_partition_column_statistics bulk_get_partition_column_statistics "
             "alter_table_statistics alter_table_column_statistics alter_partition_statistics "
             "alter_partition_column_statistics"),
        ),
        "ObjectPath": ("Compare what get_full_name returns.", "compare_to"),
    },
    "table.environment_settings": {
        "EnvironmentSettings": (
            "Use get_current_catalog and get_current_database.",
            "get_built_in_catalog_name get_built_in_database_name",
        ),
    },
    "table.schema": {"Schema.Builder": ("Use from_row_data_type.", "from_resolved_schema")},
    "table.statement_set": {"StatementSet": ("Use add_insert, and print what explain returns.", "add print_explain")},
    "table.table": {
        "Table": (
            "Use explain, or to_changelog_stream and from_changelog_stream.",
            "print_explain to_changelog from_changelog",
        ),
    },
    "table.table_config": {"TableConfig": ("Use get_configuration.", "get_max_generated_code_length to_map")},
    "table.table_environment": {
        "TableEnvironment": (
            _SHOW,
            ("list_full_modules list_materialized_tables list_models list_temporary_models drop_temporary_model "
             "drop_model"),
        ),
    },
    "table.table_schema": {"TableSchema": ("Use TableSchema(names, types).", "copy builder Builder")},
    "table.types": {
        "DataType": (_INTERNAL, f"type_name {_SQL_CONVERSIONS}"),
        "RowField": (_INTERNAL, _SQL_CONVERSIONS),
    },
}
# Programs import a class from any module of PyFlink that uses it. These have the classes that others use.
_HOMES = [
    "common",
    "common.constants",
    "common.typeinfo",
    "common.serialization",
    "common.watermark_strategy",
    "datastream",
    "datastream.functions",
    "datastream.state",
    "datastream.window",
    "datastream.connectors.base",
    "datastream.connectors.file_system",
    "datastream.connectors.kafka",
    "metrics",
    "table",
    "table.catalog",
    "table.expression",
    "table.types",
    "table.udf",
    "table.window",
]


def nearest_ways(*modules: str) -> dict[str, str]:
    """The names of some of those modules, for a package that exports them too."""
    return {name: MODULES[module][0] for module in modules for name in MODULES[module][1].split()}


def _find(module: str, name: str) -> Any:
    """A name that only the module of PyFlink has: one without a counterpart, or one that it imports."""
    way, names = LACKED.get(module, ("", ""))
    if name in names.split():
        return _unbuilt.stand_in(f"pyflink.{module}", name, way)
    if name[:1].isupper():
        # Tables and streams have classes with the same names.
        is_of_tables = module.startswith("table")
        for home in sorted(_HOMES, key=lambda home: home.startswith("table") != is_of_tables):
            if home.startswith("table") and not (is_of_tables or name.startswith("DataType")):
                continue
            members = vars(import_module(f"pyflink.{home}"))
            with suppress(AttributeError):
                return members[name] if name in members else members["__getattr__"].own(name)
        for home, (way, names) in (MODULES | LACKED).items():
            if name in names.split():
                return _unbuilt.stand_in(f"pyflink.{home}", name, way)
    raise AttributeError(f"module 'pyflink.{module}' has no attribute {name!r}")


def _complete(module: ModuleType) -> None:
    """Lets `_find` answer for the names that the module's own `__getattr__` does not know."""
    own = vars(module).get("__getattr__", _unbuilt.module_getattr(module.__name__, {}))

    def find(name: str) -> Any:
        with suppress(AttributeError):
            return own(name)
        return _find(module.__name__.removeprefix("pyflink."), name)

    vars(find)["own"] = own
    vars(module)["__getattr__"] = find


def _complete_classes(module: ModuleType) -> None:
    for path, (way, names) in LACKED_MEMBERS.get(module.__name__.removeprefix("pyflink."), {}).items():
        for name in names.split():
            setattr(attrgetter(path)(module), name, _unbuilt.stand_in(module.__name__, f"{path}.{name}", way))


def _is_api(name: str, member: Any, module: ModuleType) -> bool:
    home = str(getattr(member, "__module__", module.__name__))
    is_ours = home.startswith("pyflink.") and not home.startswith(("pyflink._job", "pyflink._runtime"))
    return not name.startswith("_") and not isinstance(member, ModuleType) and is_ours


class _BuiltLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        # `import *` must not replace a program's own `datetime`, `copy` or `config` with what this module uses.
        if "__all__" not in vars(module):
            vars(module)["__all__"] = [name for name, member in vars(module).items() if _is_api(name, member, module)]
        _complete(module)
        _complete_classes(module)


class _Importer:
    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        package, _, module = name.partition(".")
        if package != "pyflink" or not module or "._" in name:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None:
            return ModuleSpec(name, self) if module in MODULES else None  # type: ignore[arg-type]
        if isinstance(spec.loader, SourceFileLoader):
            spec.loader = _BuiltLoader(name, spec.loader.path)
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        for name, way in nearest_ways(module.__name__.removeprefix("pyflink.")).items():
            setattr(module, name, _unbuilt.stand_in(module.__name__, name, way))
        _complete(module)


def install() -> None:
    sys.meta_path.insert(0, _Importer())
