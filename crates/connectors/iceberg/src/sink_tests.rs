//! What `iceberg_sink` writes, as PyIceberg reads it; tables that do not suit it; buckets and logins.

use std::io::{BufRead, BufReader, Read, Write};
use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use serde_json::json;
use weir_connector_api::{MemoryBudget, SinkContext};
use weir_core::Settings;
use weir_file_store::GROUP_ROWS;
use weir_s3::S3Environment;
use weir_testkit::s3_server::BUCKET;
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{Fault, FaultProxy, IcebergCatalog, S3Server, TestSink, read_rows, schema, sink_contract};

use crate::IcebergSink;
use crate::commit_tests::metadata_of;
use crate::sink_settings::SinkSettings;
use crate::store::Store;
use crate::test_table::{TestTable, assert_fails, list, pyiceberg};

const ALL_TYPES: &str = "b BOOLEAN; s SMALLINT; n BIGINT; f FLOAT; small DECIMAL(5,2); wide DECIMAL(30,2); \
                         text STRING; day DATE; time TIME; instant TIMESTAMP; local TIMESTAMP; a ARRAY<INT>; \
                         m MAP<STRING, INT>; r ROW<x INT, y STRING>";

const CREATE: &str = "
columns = [('id', pa.int64(), False), ('t', pa.timestamp('us'), True), ('s', pa.string(), True),
    ('d', pa.decimal128(5, 2), True)]
for name, transforms in {
    'hours': [('t', HourTransform()), ('s', TruncateTransform(2)), ('id', BucketTransform(7))],
    'days': [('t', DayTransform()), ('s', BucketTransform(5)), ('d', TruncateTransform(50))],
    'months': [('t', MonthTransform()), ('id', TruncateTransform(10)), ('d', BucketTransform(3))],
    'years': [('t', YearTransform())],
}.items():
    table = catalog.create_table(('db', name), pa.schema([pa.field(*of) for of in columns]))
    with table.update_spec() as spec:
        for column, transform in transforms: spec.add_field(column, transform)
for version in '13':
    options = {'properties': {'format-version': version}}
    catalog.create_table('db.v' + version, pa.schema([('id', pa.int64())]), **options)
";

const CHECK: &str = "
def scan(name, condition): return catalog.load_table(('db', name)).scan(row_filter=condition)
def count(name, condition): return scan(name, condition).to_arrow().num_rows
for name in ['types', 'parts']:
    table = catalog.load_table(('db', name))
    rows = sorted(table.scan().to_arrow().to_pylist(), key=lambda row: row['n'] or 0)
    print(*(' '.join(map(str, row.values())) for row in rows), sep='\\n')
    for column in [column.name for column in table.schema().fields if column.field_type.is_primitive]:
        for condition in [IsNull(column), EqualTo(column, rows[0][column]), EqualTo(column, rows[2][column])]:
            assert count(name, condition) == 1, (name, condition)
for name in ['hours', 'days', 'months', 'years']:
    table = catalog.load_table(('db', name))
    assert table.scan().to_arrow().num_rows == 4
    for task in table.scan().plan_files():
        for row in pq.read_table(task.file.file_path.removeprefix('file://')).to_pylist():
            row['t'] = row['t'] and (row['t'] - dt.datetime(1970, 1, 1)) // dt.timedelta(microseconds=1)
            for index, field in enumerate(table.spec().fields):
                column = table.schema().find_field(field.source_id)
                expected = field.transform.transform(column.field_type)(row[column.name])
                assert task.file.partition[index] == expected, (name, field, row)
some = [GreaterThan('s', 'z' * 90), LessThan('s', 'b'), IsNaN('x'), 'x > 5', 'x < -5', IsNull('x')]
print([count('bounds', condition) for condition in some + [IsNaN('nans'), 'n > 131072']])
none = ['x > 9', 'n < 0', LessThan('s', 'a')]
print([len(list(scan('bounds', condition).plan_files())) for condition in none])
";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn l8_l11_pyiceberg_reads_and_filters_all_types_partitions_and_bounds() {
    let catalog = IcebergCatalog::start();
    let table = |name| TestTable::new(&catalog, name);
    pyiceberg(&catalog, &json!({}), CREATE);
    let rows = concat!(
        r#"true -7 -1 -0.5 -1.28 "-12345678901234567890.12" "a/b ü" 1969-12-31 00:00:01 -1.5 1 "#,
        r#"[1,null] [{"key":"k","value":1}] {"x":1,"y":"z"} | - - - - - - - - - - - - - - | "#,
        r#"false 7 1 1.5 999.99 2.55 "" 2024-02-29 23:59:59 1.5 2 [] [] {"x":null}"#,
    );
    let partition_by = list("b; s; n; small; wide; text; day; time; instant; local");
    for table in [table("types"), table("parts").with("partition_by", partition_by)] {
        let (table, input) =
            (table.with("zoneless_columns", list("local")), schema(&ALL_TYPES.replace(';', ",")));
        table.job(1, &input).await.commit(rows).await;
        let mut written = weir_testkit::source_contract::lines(&read_rows(&input, rows));
        written.sort();
        assert_eq!(table.rows(ALL_TYPES).await, written);
    }
    for name in ["hours", "days", "months", "years"] {
        let input = schema("d DECIMAL(4,1), s STRING, t TIMESTAMP, id BIGINT");
        let mut job = table(name).job(1, &input).await;
        let bad = job.write(read_rows(&input, "- - - 1 | 1 a 1 - | 1 a 999999999999000000us 2")).await;
        let said = Vec::from_iter(bad.iter().map(|record| format!("{record:?}")));
        assert!(
            said.len() == 2 && said[0].contains("'id' is NOT NULL") && said[1].contains("9999"),
            "{said:?}"
        );
        job.commit("-0.1 äöü -86400500000us -11 | 12.8 a 1709251199 34 | 0 b -1us 0").await;
    }
    write_bounds(&table("bounds")).await;
    let read = "True -7 -1 -0.5 -1.28 -12345678901234567890.12 a/b ü 1969-12-31 00:00:01 \
                1969-12-31 23:59:58.500000+00:00 1970-01-01 00:00:01 [1, None] [('k', 1)] \
                {'x': 1, 'y': 'z'}\n\
                None None None None None None None None None None None None None None\n\
                False 7 1 1.5 999.99 2.55  2024-02-29 23:59:59 1970-01-01 00:00:01.500000+00:00 \
                1970-01-01 00:00:02 [] [] {'x': None, 'y': None}\n";
    let filtered = format!("[1, 1, 1, 1, 1, 1, {}, 2]\n[0, 0, 0]", GROUP_ROWS + 3);
    assert_eq!(pyiceberg(&catalog, &json!({}), CHECK), format!("{read}{read}{filtered}"));
    tables_that_do_not_suit_are_refused(&table("years")).await;
    columns_are_added(&table("evolving")).await;
    memory_is_bounded_and_an_abort_removes_files(&table("large")).await;
}

/// One file whose second row group has all that is odd.
async fn write_bounds(table: &TestTable) {
    let long = ["a".repeat(100), "z".repeat(100), "m".to_owned()];
    let texts = std::iter::repeat_n("m", GROUP_ROWS).chain(long.iter().map(String::as_str));
    let numbers = [Some(-9.0), None].into_iter().chain(std::iter::repeat_n(Some(1.0), GROUP_ROWS - 2));
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(0..GROUP_ROWS as i64 + 3)),
        Arc::new(StringArray::from_iter_values(Vec::from_iter(texts))),
        Arc::new(Float64Array::from_iter(numbers.chain([f64::NAN, 9.0, 0.0].map(Some)))),
        Arc::new(Float64Array::from_value(f64::NAN, GROUP_ROWS + 3)),
    ];
    let input = schema("n BIGINT, s STRING, x DOUBLE, nans DOUBLE");
    let mut job = table.job(1, &input).await;
    assert_eq!(job.write(RecordBatch::try_new(input, columns).expect("fits")).await, []);
    job.commit("").await;
}

async fn tables_that_do_not_suit_are_refused(years: &TestTable) {
    for (table, columns, words) in [
        (years.clone(), "s STRING", "needs a value in its column 'id'"),
        (years.clone(), "id BIGINT, d DECIMAL(5,3)", "has the column 'd' as decimal(5, 2)"),
        (years.clone(), "id BIGINT, S STRING", "spells 'S' as 's'"),
        (years.with("partition_by", list("id")), "id BIGINT", "is partitioned by (year(t))"),
        (years.with("table", "v1"), "id BIGINT", "format version 1"),
        (years.with("table", "v3"), "id BIGINT", "format version 3"),
    ] {
        let outcome = table.sink().configured(&table.settings).preflight(&schema(columns)).await;
        assert_fails(outcome, "iceberg-table", words);
    }
}

async fn columns_are_added(table: &TestTable) {
    let mut old = table.with("partition_by", list("a b")).job(1, &with_odd_name("n BIGINT, p INT")).await;
    let waiting = old.prepare("1 5").await;
    let input = schema("r ROW<a ARRAY<INT>>, n INT");
    let risks = table.sink().configured(&table.settings).preflight(&input).await.expect("suits");
    assert!(risks[0].ends_with("new columns: r") && risks[1].ends_with("null in them: a b"), "{risks:?}");
    table.job(2, &input).await.commit(r#"{"a":[3]} 2"#).await;
    old.publish(&waiting).await.expect("files of the old schema still suit");
    assert_eq!(table.rows("n BIGINT; r ROW<a ARRAY<INT>>").await, ["1,", "2,{a: [3]}"]);
}

async fn memory_is_bounded_and_an_abort_removes_files(table: &TestTable) {
    let memory = MemoryBudget::new(16 << 20);
    let context = SinkContext { memory: Arc::clone(&memory), ..sink_contract::context(&table.settings, 1) };
    let mut writer = table.sink().writer(context).await.expect("opens");
    let rows = sink_contract::batch(&Vec::from_iter(0..40_000));
    for is_held in [true, false, true, false] {
        writer.write(rows.clone()).await.expect("writes");
        assert_eq!(memory.used() > 500_000, is_held);
    }
    let data = table.load().await.path("data", "");
    let file_count = || std::fs::read_dir(data.trim_start_matches("file://")).expect("lists").count();
    assert_eq!(file_count(), 2);
    writer.abort().await;
    assert_eq!(file_count(), 0);
}

fn with_odd_name(columns: &str) -> arrow_schema::SchemaRef {
    let fields = schema(columns).fields().clone();
    Arc::new(arrow_schema::Schema::new(vec![(*fields[0]).clone(), (*fields[1]).clone().with_name("a b")]))
}

#[tokio::test(flavor = "multi_thread")]
async fn table_in_a_bucket_is_shared_with_pyiceberg_and_logins_stay_secret() {
    let server = S3Server::start().await;
    let catalog = IcebergCatalog::start_with_warehouse(&format!("s3://{BUCKET}/lake"));
    let endpoint = format!("http://{}", server.address());
    let mut table = TestTable::new(&catalog, "t").with("s3.endpoint", endpoint.as_str());
    table = table.with("s3.path-style-access", true);
    table.environment = S3Environment::of(server.environment());
    let mut job = table.job(1, &schema("n BIGINT")).await;
    job.commit("1 | 2").await;
    let properties = json!({
        "s3.endpoint": endpoint,
        "s3.region": "us-east-1",
        "s3.access-key-id": table.environment.get("AWS_ACCESS_KEY_ID"),
        "s3.secret-access-key": table.environment.get("AWS_SECRET_ACCESS_KEY"),
    });
    let program = "table = catalog.load_table('db.t')
print(table.scan().to_arrow()['n'].to_pylist())
table.append(pa.table({'n': [3]}))";
    assert_eq!(pyiceberg(&catalog, &properties, program), "[1, 2]");
    job.commit("4").await;
    let own = |name: &str| {
        weir_connector_spec::written_secret::carried("secret", properties[name].as_str().expect("a text"))
    };
    table = table.with("access_key_id", own("s3.access-key-id").as_str());
    table = table.with("secret_access_key", own("s3.secret-access-key").as_str());
    let wrong = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name.into(), "wrong".into()));
    table.environment = S3Environment::of(server.environment().into_iter().chain(wrong));
    assert_eq!(table.rows("n BIGINT").await, ["1", "2", "3", "4"]);
    let access = SinkSettings::of(&table.settings).access;
    let store = Store::open(&table.load().await, &access.s3, Some(&table.environment)).await.expect("opens");
    let local = catalog.directory().join("secret").display().to_string();
    std::fs::write(&local, "me:hush-hush\n").expect("writes");
    assert_fails(store.read(&local).await, "file-not-allowed", "files on the workers");

    weir_connector_kit::secret::trust_jobs();
    let (proxy, reference) = (FaultProxy::start(catalog.address()).await, format!("${{file:{local}}}"));
    let behind = table.with("uri", format!("http://{}", proxy.address()).as_str());
    let preflight = async |table: TestTable| {
        table.sink().configured(&table.settings).preflight(&schema("n BIGINT")).await
    };
    let client = behind.with("credential", reference.as_str());
    preflight(client.clone()).await.expect("gets a token");
    assert_eq!(proxy.seen("POST"), 1);
    let refusal = |said: &str| {
        [Fault::Replace { status: 401, body: json!({ "error": { "message": said } }).to_string().into() }]
    };
    proxy.next("POST", refusal("hush-hush is wrong"));
    assert_fails(preflight(client).await, "iceberg-catalog", "401 Unauthorized: *** is wrong");
    proxy.next("GET", refusal("me:hush-hush is wrong"));
    assert_fails(
        preflight(behind.with("token", reference.as_str())).await,
        "iceberg-catalog",
        ": *** is wrong",
    );
    assert_fails(
        preflight(behind.with("token", "${env:AWS_X}")).await,
        "iceberg-catalog",
        "no job gets them",
    );
}

/// The reference catalog has neither a prefix nor a check of tokens.
#[tokio::test(flavor = "multi_thread")]
async fn requests_have_the_token_and_the_paths_that_the_catalog_gives() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let uri = format!("http://{}/api/", listener.local_addr().expect("is bound"));
    let loaded = json!({ "metadata": metadata_of(1, &json!({})), "config": { "token": "own" } }).to_string();
    let answers = [
        (200, r#"{"access_token": "given"}"#),
        (200, r#"{"defaults": {"prefix": "no"}, "overrides": {"prefix": "a/b"}}"#),
        (200, loaded.as_str()),
        (200, ""),
    ]
    .map(|(status, body)| (status, body.to_owned()));
    let answer = move |(status, body): (u16, String)| {
        let mut connection = BufReader::new(listener.accept().expect("accepts").0);
        let lines = (&mut connection).lines().map(|line| line.expect("reads"));
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let mut sent =
            vec![0; header("content-length: ").map_or(0, |bytes| bytes.parse().expect("a number"))];
        connection.read_exact(&mut sent).expect("reads");
        let headers = format!("connection: close\r\ncontent-length: {}", body.len());
        write!(connection.get_mut(), "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}").expect("writes");
        format!("{} {}", head[0], header("authorization: ").unwrap_or(&String::from_utf8_lossy(&sent)))
    };
    let server = weir_blocking::spawn(move || answers.map(answer));
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&secret, "me:a&b").expect("writes");
    weir_connector_kit::secret::trust_jobs();
    let credential = format!("${{file:{}}}", secret.path().display());
    let given = [
        ("uri", &*uri),
        ("warehouse", "w 1"),
        ("database", "x.y"),
        ("table", "t/u"),
        ("credential", &credential),
    ];
    let given = SettingsMap::from_iter(given.map(|(name, value)| (name.to_owned(), value.into())));
    TestTable { settings: given, environment: S3Environment::default() }.set_properties(json!({})).await;
    let expected = [
        "POST /api/v1/oauth/tokens HTTP/1.1 \
         grant_type=client_credentials&scope=catalog&client_secret=a%26b&client_id=me",
        "GET /api/v1/config?warehouse=w+1 HTTP/1.1 Bearer given",
        "GET /api/v1/a/b/namespaces/x%1Fy/tables/t%2Fu HTTP/1.1 Bearer given",
        "POST /api/v1/a/b/namespaces/x%1Fy/tables/t%2Fu HTTP/1.1 Bearer given",
    ];
    assert_eq!(server.await.expect("answers"), expected);
}

#[test]
fn wrong_settings_are_named() {
    for (setting, value, words) in [
        ("uri", "thrift://metastore:9083", "REST service"),
        ("uri", "https://me:hush@catalog.invalid", "without a user"),
        ("token", "hush", "must be a reference"),
        ("database", "a..b", "single dots"),
        ("table", "..", "name of a table"),
        ("partition_by", "x", "another type"),
        ("partition_by", "days(n)", "another type"),
        ("partition_by", "bucket(n)", "bucket(16, c)"),
        ("primary_key", "nn", "no column 'nn'"),
        ("table_properties", "x", "expected a map"),
        ("partition_by", "nn", "no column 'nn'"),
    ] {
        let given = [("uri", "https://catalog.invalid"), ("table", "t"), (setting, value)];
        let given = SettingsMap::from_iter(given.map(|(name, value)| (name.to_owned(), value.into())));
        let settings = Settings::new("out", &given);
        IcebergSink::default().describe(&settings, &schema("n BIGINT, x DOUBLE"));
        let problems = settings.finish();
        let said = format!("{problems:?}");
        assert!(problems.len() == 1 && problems[0].field == setting, "{said}");
        assert!(said.contains(words) && !said.contains("hush"), "{said}");
    }
}
