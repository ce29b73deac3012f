//! Clients of every release keep working, and during a rolling upgrade processes of two releases talk to each
//! other. So every method, field and value of a release must still be there, with its number and type. They
//! are listed in `testdata/upgrade`, whose README says how a release adds its own.

use std::collections::BTreeSet;
use std::path::Path;

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

const RELEASE_BEFORE: &str = "0.3.0";
/// Fields between the coordinator and the workers of a release that is upgraded all at once. No client sees
/// them, and their numbers are reserved.
const RETIRED: [&str; 2] = ["Publish.kept = 9: Repeated Message Committable", "Publish.keep = 10: Bool"];

/// One line for each method, field and value of all `.proto` files.
fn wire() -> Vec<String> {
    let files = FileDescriptorSet::decode(weir_proto::FILE_DESCRIPTOR_SET).expect("descriptors").file;
    let mut lines = Vec::new();
    for file in files.iter().filter(|file| file.package() == "weir.v1") {
        for service in &file.service {
            for method in &service.method {
                let side =
                    |is_stream, name| format!("{}{}", if is_stream { "stream " } else { "" }, short(name));
                let from = side(method.client_streaming(), method.input_type());
                let to = side(method.server_streaming(), method.output_type());
                lines.push(format!("{}/{}({from}) returns ({to})", service.name(), method.name()));
            }
        }
        file.message_type.iter().for_each(|message| add_fields(&mut lines, "", message));
        file.enum_type.iter().for_each(|values| add_values(&mut lines, "", values));
    }
    lines
}

/// Without `java_package`, the classes that were generated from a release are in `weir.v1`. They stay there.
#[test]
fn every_file_names_its_packages_and_moves_no_java_class() {
    let files = FileDescriptorSet::decode(weir_proto::FILE_DESCRIPTOR_SET).expect("descriptors").file;
    for file in files.iter().filter(|file| file.package() == "weir.v1") {
        let options = file.options.clone().unwrap_or_default();
        assert_eq!((options.go_package(), options.java_package()), ("weir/v1", "weir.v1"), "{}", file.name());
        assert!(!options.java_multiple_files() && options.java_outer_classname.is_none(), "{}", file.name());
    }
}

fn short(name: &str) -> &str {
    name.trim_start_matches(".weir.v1.")
}

fn add_fields(lines: &mut Vec<String>, outer: &str, message: &DescriptorProto) {
    let prefix = format!("{outer}{}.", message.name());
    for field in &message.field {
        let kind = format!("{:?} {:?} {}", field.label(), field.r#type(), short(field.type_name()));
        let kind = kind.trim_start_matches("Optional ").trim_end();
        let choice = field.oneof_index.map(|index| message.oneof_decl[index as usize].name());
        let choice = choice.map_or_else(String::new, |name| format!(" in oneof {name}"));
        lines.push(format!("{prefix}{} = {}: {kind}{choice}", field.name(), field.number()));
    }
    message.nested_type.iter().for_each(|nested| add_fields(lines, &prefix, nested));
    message.enum_type.iter().for_each(|values| add_values(lines, &prefix, values));
}

fn add_values(lines: &mut Vec<String>, outer: &str, values: &EnumDescriptorProto) {
    for value in &values.value {
        lines.push(format!("{outer}{}.{} = {}", values.name(), value.name(), value.number()));
    }
}

#[test]
fn all_that_a_release_says_and_reads_is_still_there() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/upgrade");
    if let Ok(release) = std::env::var("WEIR_RECORD_RELEASE") {
        std::fs::write(releases.join(release).join("wire.txt"), wire().join("\n") + "\n").expect("write");
    }
    let now: BTreeSet<String> = wire().into_iter().chain(RETIRED.map(str::to_owned)).collect();
    let directories = std::fs::read_dir(&releases).expect("list").map(|entry| entry.expect("list").path());
    let is_release = |path: &Path| path.is_dir() && !path.ends_with("jobs");
    for release in directories.filter(|path| is_release(path)) {
        let before = std::fs::read_to_string(release.join("wire.txt")).expect("each release has its wire");
        assert!(before.contains("ExchangeService/Open"), "the list is not empty");
        let gone: Vec<&str> = before.lines().filter(|line| !now.contains(*line)).collect();
        assert!(gone.is_empty(), "{release:?} needs these; add what is new beside them: {gone:#?}");
    }
    weir_proto::version::check("the release before", RELEASE_BEFORE).expect("record the last release");
}
