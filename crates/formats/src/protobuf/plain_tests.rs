//! Tests of messages without a registry, and of the files that have their schemas.

use std::collections::BTreeMap;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::prost::Message;
use prost_reflect::prost_types::FileDescriptorSet;
use weir_core::{Settings, Value};

use super::{embed_file, plain};
use crate::messages::{Framing, frame};
use crate::schema::columns;
use crate::{DecodePosition, Encode, json};

type Given = BTreeMap<String, Value>;

const REPORT: &str = r#"syntax = "proto2";
package fleet;
option java_package = "com.example";
import "fleet/common/place.proto";
import "google/protobuf/timestamp.proto";
message Report {
  optional string truck = 1;
  optional int32 gear = 2 [default = 7];
  optional Place place = 3;
  optional google.protobuf.Timestamp at = 4;
  optional string day = 5;
  message Stop { optional string name = 1; }
}
"#;
const PLACE: &str = r#"syntax = "proto3"; package fleet; message Place { double lat = 1; }"#;

fn embedded(path: &Path) -> Result<Given, String> {
    let mut given = Given::from([("proto_file".to_owned(), path.to_string_lossy().as_ref().into())]);
    embed_file(&mut given).map_err(|(_, reason)| reason)?;
    Ok(given)
}

/// The settings for a file with this content, which is gone when they are used.
fn carried(name: &str, content: &[u8]) -> Result<Given, String> {
    let root = tempfile::tempdir().expect("a directory");
    std::fs::create_dir_all(root.path().join("fleet/common")).expect("creates");
    std::fs::write(root.path().join("fleet/common/place.proto"), PLACE).expect("writes");
    std::fs::write(root.path().join("fleet").join(name), content).expect("writes");
    embedded(&root.path().join("fleet").join(name))
}

fn report(more: &[(&str, &str)]) -> Given {
    let mut given = carried("report.proto", REPORT.as_bytes()).expect("compiles");
    given.extend(more.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value))));
    given
}

/// Rows and bad records, or the problem with the settings.
fn read(given: &Given, declared: &[&str], messages: &[&[u8]]) -> Vec<String> {
    let (settings, schema) = (Settings::new("", given), columns(declared));
    let Some(of_type) = plain::read_type(&settings, &schema) else {
        return settings.finish().into_iter().map(|problem| problem.reason).collect();
    };
    let (mut block, mut bad, mut out) = (Vec::new(), Vec::new(), Vec::new());
    for message in messages {
        frame(message, Framing::Lengths, &mut block);
    }
    let mut decoder = plain::decoder(&of_type, schema.clone()).expect("fits");
    decoder.decode(&block, &mut DecodePosition::default(), 100, &mut bad).expect("decodes");
    json::Encoder::new(&schema).rows(&decoder.take().expect("a batch"), &mut out).expect("encodes");
    let rows = String::from_utf8(out).expect("JSON is UTF-8");
    rows.lines().map(str::to_owned).chain(bad.into_iter().map(|bad| bad.message)).collect()
}

#[test]
fn messages_are_read_without_their_files() {
    let messages: [&[u8]; 4] = [b"\x0a\x01a\x10\x02", b"", b"\x0a\x05a", b"\0\0\0\0\x01\0\x0a\x01a"];
    let found = read(&report(&[]), &["truck STRING", "gear INT"], &messages);
    assert_eq!(found[..2], [r#"{"truck":"a","gear":2}"#, r#"{"truck":null,"gear":null}"#]);
    assert_eq!(found[2], "column 'truck' (STRING): the record ends too early");
    assert!(found[3].contains("schema registry"), "{found:?}");
}

#[test]
fn absent_fields_may_have_their_defaults() {
    let declared = ["truck STRING", "gear INT", "place ROW<lat DOUBLE>", "day DATE"];
    let found = read(&report(&[("read_defaults", "true")]), &declared, &[b""]);
    assert_eq!(found, [r#"{"truck":"","gear":7,"place":{"lat":0.0},"day":null}"#]);
}

#[test]
fn type_has_the_name_of_protobuf_or_of_java() {
    let stops =
        ["Report.Stop", "fleet.Report.Stop", "com.example.Report$Stop", "com.example.Outer$Report$Stop"];
    for name in stops {
        let found = read(&report(&[("message", name)]), &["name STRING"], &[b"\x0a\x01a"]);
        assert_eq!(found, [r#"{"name":"a"}"#], "{name}");
    }
    assert_eq!(read(&report(&[("message", "Place")]), &["lat DOUBLE"], &[b""]), [r#"{"lat":0.0}"#]);
    let found = read(&report(&[("message", "org.other.Report")]), &["truck STRING"], &[]);
    assert_eq!(found, ["expected one of the messages of the schema: Report, Report.Stop"]);
}

#[test]
fn misspelled_part_of_a_row_is_refused() {
    let found = read(&report(&[]), &["place ROW<latitude DOUBLE>"], &[]);
    assert_eq!(found, ["the message Report has no field 'place.latitude'"]);
}

#[test]
fn descriptor_set_needs_only_the_imports_that_are_not_built_in() {
    let encoded = report(&[])["descriptor_set"].as_text().map(|text| BASE64_STANDARD.decode(text));
    let mut set = FileDescriptorSet::decode(&encoded.expect("a text").expect("Base64")[..]).expect("a set");
    set.file.retain(|file| !file.name().starts_with("google/"));
    let given = carried("report.desc", &set.encode_to_vec()).expect("compiles");
    assert_eq!(read(&given, &["gear INT"], &[b"\x10\x02"]), [r#"{"gear":2}"#]);
    set.file.remove(0);
    let refusal = carried("report.desc", &set.encode_to_vec()).expect_err("an import is missing");
    assert!(refusal.contains("fleet/common/place.proto"), "{refusal}");
    set.file[0].syntax = Some("editions".to_owned());
    assert!(carried("report.desc", &set.encode_to_vec()).is_err_and(|refusal| refusal.contains("editions")));
}

#[test]
fn file_is_read_as_editors_save_it() {
    let windows = format!("\u{feff}// Köln\n{REPORT}").replace('\n', "\r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin = [b"// K\xf6ln\n", REPORT.as_bytes()].concat();
    for content in [windows.as_bytes(), &utf16, &latin] {
        assert_eq!(carried("report.proto", content), Ok(report(&[])));
    }
}

#[test]
fn refusal_of_a_file_names_the_place_and_quotes_no_other_file() {
    let refusal = |name, content: &str| carried(name, content.as_bytes()).expect_err("is wrong");
    assert!(refusal("a.proto", &REPORT.replace("gear = 2", "gear 2")).contains("a.proto:8:"));
    let of_text = refusal("a.txt", "password");
    assert!(of_text.contains("no descriptor set") && !of_text.contains("password"), "{of_text}");
    let root = tempfile::tempdir().expect("a directory");
    assert!(embedded(&root.path().join("a.proto")).is_err_and(|reason| reason.contains("cannot be read")));
}
