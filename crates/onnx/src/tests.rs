//! The provider as the operator calls it, with the models of `testdata/models`. `scripts/onnx-runtime`
//! installs the runtime.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Int32Type};
use arrow_array::{ArrayRef, ListArray, RecordBatch, StringArray};
use arrow_cast::display::array_value_to_string;
use expect_test::expect;
use weir_connector_api::call::{Callee, CalleeContext, CalleeFactory, Returned};
use weir_connector_api::{Result, SystemClock};
use weir_core::{SubtaskIndex, Value};

use crate::Onnx;
use crate::scorer::Scorer;
use crate::settings::ModelSettings;

type Fields = BTreeMap<String, Value>;

const FEATURES: &str = "km FLOAT, stops DOUBLE, load FLOAT, rain DOUBLE";

fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testdata/models").join(name)
}

fn declare(path: &Path, inputs: &str, outputs: &str) -> Fields {
    let columns = |list: &str| Value::List(list.split(", ").map(Value::from).collect());
    let path = Value::from(path.to_str().expect("a text"));
    let fields =
        [("kind", "onnx".into()), ("path", path), ("inputs", columns(inputs)), ("outputs", columns(outputs))];
    fields.map(|(name, value)| (name.to_owned(), value)).into()
}

fn complete(fields: &Fields) -> Result<Fields> {
    Ok(Onnx.complete(fields, &Fields::new())?.settings)
}

fn model(name: &str, inputs: &str, outputs: &str) -> Fields {
    complete(&declare(&testdata(&format!("{name}.onnx")), inputs, outputs)).expect("it fits")
}

fn lines(name: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(testdata(name)).expect("it exists");
    text.lines().map(|line| line.split(',').map(str::to_owned).collect()).collect()
}

/// The arguments of a model from columns of text, in which an empty one is NULL.
fn arguments(fields: &Fields, columns: &[Vec<&str>]) -> RecordBatch {
    let schema = ModelSettings::of(fields).expect("they are right").inputs;
    let typed = columns.iter().zip(schema.fields()).map(|(texts, field)| {
        let texts: StringArray =
            texts.iter().map(|text| Some(text).filter(|text| !text.is_empty())).collect();
        arrow_cast::cast(&texts, field.data_type()).expect("converts")
    });
    RecordBatch::try_new(Arc::clone(&schema), typed.collect()).expect("a batch")
}

/// The test rows, by the names of the model's input columns.
fn test_rows(fields: &Fields) -> RecordBatch {
    let (rows, names) = (lines("rows.csv"), ["id", "km", "stops", "load", "rain", "depot", "carrier"]);
    let inputs = ModelSettings::of(fields).expect("they are right").inputs;
    let places =
        inputs.fields().iter().filter_map(|field| names.iter().position(|name| name == field.name()));
    arguments(fields, &Vec::from_iter(places.map(|place| rows.iter().map(|row| &*row[place]).collect())))
}

fn open(fields: &Fields) -> Box<dyn Callee> {
    let context = CalleeContext {
        uid: "model".into(),
        settings: fields.clone(),
        arguments: ModelSettings::of(fields).expect("they are right").inputs,
        subtask: SubtaskIndex(0),
        clock: Arc::new(SystemClock::default()),
    };
    Onnx.open(context).expect("opens")
}

/// The values of each row as texts, with those of arrays one by one.
fn texts(returned: &Returned) -> Vec<Vec<String>> {
    let cells = |column: &ArrayRef, row: usize| {
        let values = column.as_list_opt::<i32>().map_or_else(|| column.slice(row, 1), |list| list.value(row));
        Vec::from_iter((0..values.len()).map(|index| array_value_to_string(&values, index).expect("prints")))
    };
    let rows = &returned.rows;
    (0..rows.num_rows()).map(|row| rows.columns().iter().flat_map(|of| cells(of, row)).collect()).collect()
}

fn assert_close(found: &[Vec<String>], expected: &[Vec<String>], what: &str) {
    assert_eq!(found.len(), expected.len(), "{what}");
    let is_close =
        |(found, expected): (&String, &String)| match (found.parse::<f64>(), expected.parse::<f64>()) {
            (Ok(found), Ok(expected)) => (found - expected).abs() <= 1e-5,
            _ => found == expected,
        };
    for (row, (found, expected)) in found.iter().zip(expected).enumerate() {
        let is_same = found.len() == expected.len() && found.iter().zip(expected).all(is_close);
        assert!(is_same, "{what}, row {row}: {found:?}, not {expected:?}");
    }
}

#[tokio::test]
async fn values_equal_those_of_the_libraries() {
    for (name, inputs, outputs) in [
        ("sklearn_boosting", FEATURES, "minutes FLOAT"),
        ("sklearn_forest", FEATURES, "word STRING, chances ARRAY<FLOAT>"),
        ("sklearn_logistic", FEATURES, "grade INT, a DOUBLE, b DOUBLE, c DOUBLE"),
        ("sklearn_columns", "carrier STRING, km DOUBLE, depot INT", "minutes DOUBLE"),
        ("xgboost_regressor", FEATURES, "minutes DOUBLE"),
        ("xgboost_classifier", FEATURES, "grade BIGINT, chances ARRAY<DOUBLE>"),
        ("lightgbm_regressor", FEATURES, "minutes FLOAT"),
        ("lightgbm_classifier", FEATURES, "is_late TINYINT, punctual FLOAT, late FLOAT"),
    ] {
        let fields = model(name, inputs, outputs);
        let (rows, expected) = (test_rows(&fields), lines(&format!("{name}.csv")));
        // More rows than one slice has.
        let many = arrow_select::concat::concat_batches(rows.schema_ref(), vec![&rows; 110]).expect("joins");
        let mut callee = open(&fields);
        let all = callee.call(many).await.expect("scores");
        assert_eq!(all.failed, [], "{name}");
        assert_close(&texts(&all), &vec![expected.clone(); 110].concat(), name);
        assert_close(&texts(&callee.call(rows.slice(7, 1)).await.expect("scores")), &expected[7..8], name);
    }
}

#[tokio::test]
async fn column_with_the_name_of_an_output_takes_that_one() {
    let fields = model("xgboost_classifier", FEATURES, "probabilities ARRAY<FLOAT>, label INT");
    let mut expected = lines("xgboost_classifier.csv");
    expected.iter_mut().for_each(|row| row.rotate_left(1));
    assert_close(&texts(&open(&fields).call(test_rows(&fields)).await.expect("scores")), &expected, "named");
}

#[tokio::test]
async fn names_that_differ_only_in_case_are_told_apart() {
    let fields = model("cases", "X FLOAT, x FLOAT", "Y FLOAT, y FLOAT");
    let returned = open(&fields).call(arguments(&fields, &[vec!["1"], vec!["5"]])).await.expect("scores");
    assert_eq!(texts(&returned), [["6.0", "4.0"]]);
}

#[tokio::test]
async fn array_fills_an_input_of_a_model_for_one_row() {
    let fields = model("one_row", "x ARRAY<FLOAT>", "a FLOAT, b FLOAT");
    let arrays = [Some(vec![Some(9.0)]), Some(vec![Some(1.0), None]), None, Some(vec![Some(3.0)])];
    let arrays = arrays.into_iter().chain([Some(vec![Some(4.0), Some(5.0)])]);
    let column: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Float32Type, _, _>(arrays));
    let rows = RecordBatch::try_from_iter([("x", column)]).expect("a batch").slice(1, 4);
    let returned = open(&fields).call(rows).await.expect("scores");
    assert_eq!(texts(&returned), [["2.0", "NaN"], ["8.0", "10.0"]]);
    let failed: Vec<String> =
        returned.failed.iter().map(|of| format!("{} {}\n", of.row, of.message)).collect();
    expect![[r#"
        1 the model cannot score the row: 'x' is NULL, and the model takes an array of 2
        2 the model cannot score the row: 'x' has 1 items, and the model takes 2
    "#]]
    .assert_eq(&failed.concat());
}

#[tokio::test]
async fn only_the_rows_that_cannot_be_scored_fail() {
    let fields = model("pick", "place BIGINT", "y INT");
    let rows = arguments(&fields, &[vec!["0", "7", "1", "", "2", "0"]]);
    let returned = open(&fields).call(rows).await.expect("scores");
    assert_eq!(returned.rows.column(0).as_primitive::<Int32Type>().values(), &[10, 20, 10]);
    let reasons = [(1, "out of data bounds"), (3, "'place' is NULL"), (4, "does not fit 'y' INT")];
    assert_eq!(returned.failed.len(), reasons.len());
    for (failed, (row, reason)) in returned.failed.iter().zip(reasons) {
        assert!(failed.row == row && failed.message.contains(reason), "{failed:?}");
    }
}

#[test]
fn models_that_do_not_fit_are_refused_by_name() {
    let refusals = [
        ("xgboost_regressor.onnx", "a FLOAT, b FLOAT", "y FLOAT"),
        ("xgboost_regressor.onnx", "a FLOAT, b FLOAT, c FLOAT, d FLOAT, e FLOAT", "y FLOAT"),
        ("xgboost_regressor.onnx", "a FLOAT, b STRING, c FLOAT, d FLOAT", "y FLOAT"),
        ("xgboost_regressor.onnx", "a FLOAT, b ARRAY<FLOAT>, c FLOAT, d FLOAT", "y FLOAT"),
        ("xgboost_regressor.onnx", "a DATE", "y MAP<STRING,FLOAT>"),
        ("xgboost_regressor.onnx", FEATURES, "y BIGINT"),
        ("xgboost_regressor.onnx", FEATURES, "y FLOAT, z FLOAT"),
        ("xgboost_classifier.onnx", FEATURES, "chance FLOAT"),
        ("lightgbm_classifier.onnx", FEATURES, "label INT, chance FLOAT"),
        ("sklearn_forest.onnx", FEATURES, "word INT"),
        ("sklearn_columns.onnx", "km FLOAT, depot FLOAT, carrier STRING", "y FLOAT"),
        ("sklearn_columns.onnx", "km FLOAT, depot INT, carrier STRING", "y STRING"),
        ("three_rows.onnx", "a FLOAT, b FLOAT", "y ARRAY<FLOAT>"),
        ("total.onnx", "a FLOAT, b FLOAT", "y FLOAT"),
        ("external_data.onnx", "x FLOAT", "y FLOAT"),
        ("rows.csv", "x FLOAT", "y FLOAT"),
        ("missing.onnx", "x FLOAT", "y FLOAT"),
        (".", "x FLOAT", "y FLOAT"),
    ];
    let refusals = refusals.map(|(name, inputs, outputs)| {
        let error = complete(&declare(&testdata(name), inputs, outputs)).expect_err(name);
        format!("{}\n", error.message.replace(testdata("").to_str().expect("a text"), ""))
    });
    expect![[r#"
        'xgboost_regressor.onnx' does not fit: 2 input columns are declared, and it takes 'X' Tensor<f32>(dyn, 4)
        'xgboost_regressor.onnx' does not fit: 5 input columns are declared, and it takes 'X' Tensor<f32>(dyn, 4)
        'xgboost_regressor.onnx' does not fit: its input 'X' takes numbers, not 'b' STRING
        'xgboost_regressor.onnx' does not fit: its input 'X' cannot take 'b' ARRAY<FLOAT>: an array fills a whole input, whose size the model must fix
        inputs: 'a' DATE: a model has numbers, BOOLEAN, STRING, and arrays of them; outputs: 'y' MAP<STRING, FLOAT>: a model has numbers, BOOLEAN, STRING, and arrays of them
        'xgboost_regressor.onnx' does not fit: its output 'variable' has floats: declare FLOAT or DOUBLE, not 'y' BIGINT
        'xgboost_regressor.onnx' does not fit: it has no output left for 'z' FLOAT; it has 'variable'
        'xgboost_classifier.onnx' does not fit: its output 'label' has integers: declare BIGINT or INT, not 'chance' FLOAT
        'lightgbm_classifier.onnx' does not fit: its output 'probabilities' has 2 values for a row: declare an ARRAY, or 2 columns from 'chance' on
        'sklearn_forest.onnx' does not fit: its output 'output_label' has texts: declare STRING, not 'word' INT
        'sklearn_columns.onnx' does not fit: its input 'depot' takes integers, not 'depot' FLOAT
        'sklearn_columns.onnx' does not fit: its output 'variable' has floats: declare FLOAT or DOUBLE, not 'y' STRING
        'three_rows.onnx' does not fit: its input 'x' is Tensor<f32>(3, 2): the first dimension counts rows, so export it with that one open
        'total.onnx' does not fit: its output 'y' has 1 results for 7 rows, and not one for each
        'external_data.onnx' keeps weights in other files (external data): save it as one file
        'rows.csv' is no model in ONNX: it is damaged, cut short, or in another format
        cannot read the model 'missing.onnx': No such file or directory (os error 2)
        cannot read the model '.': it is no regular file
    "#]].assert_eq(&refusals.concat());
}

#[test]
fn files_that_are_no_models_are_refused() {
    let (directory, whole) =
        (tempfile::tempdir().expect("a directory"), std::fs::read(testdata("pick.onnx")));
    let (path, whole) = (directory.path().join("m.onnx"), whole.expect("it exists"));
    let refusal = || complete(&declare(&path, "x BIGINT", "y BIGINT")).expect_err("it is refused").message;
    for length in 0..whole.len() {
        std::fs::write(&path, &whole[..length]).expect("writes");
        assert!(refusal().contains("m.onnx' is "), "{length}: {}", refusal());
    }
    std::fs::write(&path, b"\x80\x04\x95pickle").expect("writes");
    assert!(refusal().contains("convert it with skl2onnx"));
    std::fs::File::create(&path).and_then(|file| file.set_len(257 << 20)).expect("a sparse file");
    assert!(refusal().contains("at most 256 MiB"));
}

#[tokio::test]
async fn model_that_never_ends_is_stopped() {
    let mut fields = declare(&testdata("endless.onnx"), "x FLOAT", "y FLOAT");
    let settings = ModelSettings::of(&fields).expect("they are right");
    let bytes = std::fs::read(&settings.path).expect("it exists");
    let refusal = Scorer::load(&bytes, &settings).expect("loads").trial(Duration::from_millis(10));
    assert!(refusal.expect_err("it is stopped").starts_with("has not scored"));

    fields.extend(crate::content::resolve(&settings, &bytes).expect("it has no hash to meet").settings());
    let mut callee = open(&fields);
    let call = callee.call(arguments(&fields, &[vec!["1"]]));
    assert!(tokio::time::timeout(Duration::from_millis(200), call).await.is_err());
    // The runtime of the test ends only when its blocking threads have.
    drop(callee);
}

/// Writes a model of the test data, with a `doc_string` of noise that is too large for a job graph.
fn write_large(name: &str, path: &Path) {
    let (mut bytes, mut state) = (std::fs::read(testdata(name)).expect("it exists"), 1_u64);
    let noise = (0..2 << 20).map(|_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        b'0' + (state >> 58) as u8
    });
    bytes.extend([6 << 3 | 2, 0x80, 0x80, 0x80, 1].into_iter().chain(noise));
    std::fs::write(path, bytes).expect("writes");
}

#[tokio::test]
async fn model_outlives_its_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, store) = (directory.path().join("m.onnx"), directory.path().join("checkpoints"));
    let declared = declare(&path, FEATURES, "y FLOAT");
    std::fs::copy(testdata("xgboost_regressor.onnx"), &path).expect("copies");
    let small = complete(&declared).expect("it fits");
    write_large("xgboost_regressor.onnx", &path);
    let uncopied = complete(&declared).expect("it fits");
    assert!(Onnx.preflight(&uncopied).await.expect("it can be read").concat().contains("has no copy"));
    let submitted = async |fields: &Fields, store: &Path| {
        let url = Value::Text(format!("file://{}/", store.display()));
        let config = Fields::from([("execution.checkpointing.dir".to_owned(), url)]);
        let fields = Onnx.complete(fields, &config).expect("it is complete").settings;
        assert_eq!(Onnx.preflight(&fields).await.expect("it can be read"), [""; 0]);
        fields
    };
    submitted(&uncopied, &store).await;
    // The next submission mends a damaged copy.
    let copy = store.join(format!("models/{}.onnx", uncopied["sha256"].as_text().expect("a text")));
    std::fs::write(&copy, vec![0; std::fs::read(&copy).expect("it is copied").len()]).expect("writes");
    let large = submitted(&uncopied, &store).await;

    write_large("lightgbm_regressor.onnx", &path);
    // A job that is restored into another directory takes its copy along.
    let moved = submitted(&large, &directory.path().join("other")).await;
    std::fs::remove_dir_all(&store).expect("removes");
    for fields in [&small, &moved] {
        assert_eq!(complete(fields).expect("it is complete"), *fields);
        let returned = open(fields).call(test_rows(fields)).await.expect("scores");
        assert_close(&texts(&returned), &lines("xgboost_regressor.csv"), "the first model");
    }
    let error = open(&uncopied).call(test_rows(&uncopied)).await.expect_err("the model is gone");
    assert!(error.message.contains("is no longer the model that the job was submitted with"), "{error}");
}

#[test]
fn only_a_changed_declaration_replaces_the_model_of_a_savepoint() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("m.onnx");
    let mut declared = declare(&path, FEATURES, "y FLOAT");
    let [before, now] = ["xgboost_regressor.onnx", "lightgbm_regressor.onnx"].map(|name| {
        std::fs::copy(testdata(name), &path).expect("copies");
        complete(&declared).expect("it fits")
    });
    assert!(Onnx.keeps_on_restore(&before, &now));
    assert!(!Onnx.keeps_on_restore(&before, &model("lightgbm_regressor", FEATURES, "y FLOAT")));
    let hash = |fields: &Fields| fields["sha256"].clone();
    declared.insert("sha256".to_owned(), hash(&before));
    assert!(complete(&declared).expect_err("it is another one").message.contains("has the sha256"));
    declared.insert("sha256".to_owned(), hash(&now));
    assert!(!Onnx.keeps_on_restore(&before, &complete(&declared).expect("it is that one")));
}

#[tokio::test]
async fn column_with_the_name_of_an_output_ends_the_one_before() {
    let fields = model("xgboost_classifier", FEATURES, "probabilities FLOAT, second FLOAT, label INT");
    let expected =
        lines("xgboost_classifier.csv").into_iter().map(|row| [1, 2, 0].map(|at| row[at].clone()).to_vec());
    let found = texts(&open(&fields).call(test_rows(&fields)).await.expect("scores"));
    assert_close(&found, &Vec::from_iter(expected), "named");
}

#[tokio::test]
async fn model_that_mixes_its_rows_scores_each_alone() {
    for name in ["quantized", "greatest"] {
        let fields = model(name, "x FLOAT", "y FLOAT");
        let returned = open(&fields).call(arguments(&fields, &[vec!["255", "261120"]])).await;
        assert_eq!(texts(&returned.expect("scores")), [["255.0"], ["261120.0"]], "{name}");
    }
}
