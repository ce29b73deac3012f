//! The schema that a job carries. Whoever submits the job reads its `proto_file`, with all imports, and puts
//! a descriptor set into its place. So no worker needs the files, and a restart cannot find other ones.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::prost::Message;
use prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};
use prost_reflect::{DescriptorPool, FileDescriptor};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use weir_connector_api::job_files;
use weir_connector_kit::secret;
use weir_core::Value;

use super::{FILE, Sources, compiled};
use crate::registry::{RegisteredSchema, SchemaKind};

pub(super) const PROTO: &str = "proto";
pub(super) const PROTO_FILE: &str = "proto_file";
pub(super) const DESCRIPTOR_SET: &str = "descriptor_set";
pub(super) const SEVERAL: &str = "give only one of 'proto', 'proto_file' and 'descriptor_set'";

/// Most bytes of a file. A descriptor set may have all comments of its sources.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Most bytes of a compiled schema. The graph of the job has it for each source and sink.
const SET_BYTES_MAX: usize = 512 << 10;

const NO_SET: &str = "it is no descriptor set, as `protoc --include_imports --descriptor_set_out` writes one";

/// Replaces `proto_file` by `descriptor_set`, if the settings have it. Reads files.
///
/// **Errors**: the setting, and what is wrong with it.
pub(crate) fn embed_file(settings: &mut BTreeMap<String, Value>) -> Result<(), (&'static str, String)> {
    let Some(path) = settings.get(PROTO_FILE).and_then(Value::as_text) else { return Ok(()) };
    if [PROTO, DESCRIPTOR_SET].iter().any(|other| settings.get(*other).is_some_and(|it| *it != Value::Null)) {
        return Err((PROTO_FILE, SEVERAL.to_owned()));
    }
    let set = read_set(path).map_err(|reason| (PROTO_FILE, format!("'{path}': {reason}")))?;
    settings.remove(PROTO_FILE);
    settings.insert(DESCRIPTOR_SET.to_owned(), Value::Text(BASE64_STANDARD.encode(set)));
    Ok(())
}

/// The types of a `.proto` text, and its file.
pub(super) fn of_text(text: String) -> Result<(DescriptorPool, FileDescriptor), String> {
    let pool = compiled(&RegisteredSchema { kind: SchemaKind::Protobuf, text, references: Vec::new() })?;
    let file = pool.get_file_by_name(FILE).ok_or("it has no types")?;
    Ok((pool, file))
}

/// The types of a descriptor set in Base64, and its last file. Its imports come before a file.
pub(super) fn of_base64(encoded: &str) -> Result<(DescriptorPool, FileDescriptor), String> {
    let unwrapped: String = encoded.split_ascii_whitespace().collect();
    let files = files_of(&BASE64_STANDARD.decode(unwrapped).map_err(|_| format!("{NO_SET}, in Base64"))?)?;
    let pool = compile_set(&files)?;
    let file = files.last().and_then(|last| pool.get_file_by_name(last.name())).ok_or(NO_SET)?;
    Ok((pool, file))
}

fn files_of(set: &[u8]) -> Result<Vec<FileDescriptorProto>, String> {
    let mut files = FileDescriptorSet::decode(set).map_err(|_| NO_SET)?.file;
    if files.is_empty() || files.iter().any(|file| file.name().is_empty()) {
        return Err(NO_SET.to_owned());
    }
    if let Some(file) = files.iter().find(|file| !["", "proto2", "proto3"].contains(&file.syntax())) {
        return Err(format!("{} is neither proto2 nor proto3: editions are not supported", file.name()));
    }
    files.iter_mut().for_each(|file| file.source_code_info = None);
    Ok(files)
}

/// The imports that are built in need not be among the files.
fn compile_set(files: &[FileDescriptorProto]) -> Result<DescriptorPool, String> {
    let source =
        |file: &FileDescriptorProto| (file.name().to_owned(), BASE64_STANDARD.encode(file.encode_to_vec()));
    let mut resolver = ChainFileResolver::new();
    resolver.add(Sources(files.iter().map(source).collect()));
    Ok(compile(resolver, files.iter().map(FileDescriptorProto::name))?.descriptor_pool())
}

fn compile<'n>(
    mut resolver: ChainFileResolver,
    names: impl IntoIterator<Item = &'n str>,
) -> Result<protox::Compiler, String> {
    resolver.add(GoogleFileResolver::new());
    let mut compiler = protox::Compiler::with_file_resolver(resolver);
    compiler.include_imports(true);
    for name in names {
        // Only this form of an error has file, line and column.
        compiler.open_file(name).map_err(|error| format!("it cannot be compiled: {error:?}"))?;
    }
    Ok(compiler)
}

/// The descriptor set of a `.proto` file, or that which another file is.
fn read_set(path: &str) -> Result<Vec<u8>, String> {
    let path = Path::new(path.strip_prefix("file://").unwrap_or(path));
    let path = std::path::absolute(path).map_err(|error| error.to_string())?;
    let bytes = read_file(&path)?;
    let set = if is_source(&path) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let mut resolver = ChainFileResolver::new();
        resolver.add(Directories(path.ancestors().skip(1).map(Path::to_owned).collect()));
        resolver.add(Sources(Vec::new()));
        compile(resolver, [&*name])?.file_descriptor_set()
    } else {
        let file = files_of(&bytes).map_err(|reason| format!("it is not named .proto, and {reason}"))?;
        compile_set(&file)?;
        FileDescriptorSet { file }
    };
    if set.encoded_len() > SET_BYTES_MAX {
        let cure = "leave out the types and imports that the job does not need";
        return Err(format!("the compiled schema has more than {SET_BYTES_MAX} bytes: {cure}"));
    }
    Ok(set.encode_to_vec())
}

/// Errors of the compiler quote their file, so it gets no others.
fn is_source(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("proto"))
}

/// A coordinator reads the files of the scripts that it plans, so the guards of jobs' files apply.
fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    job_files::check_path(&path.to_string_lossy())?;
    let unreadable = |error: std::io::Error| format!("it cannot be read where the job is submitted: {error}");
    let metadata = std::fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() || secret::is_hidden(&metadata) {
        return Err("expected a .proto file or a descriptor set".to_owned());
    }
    if metadata.len() > FILE_BYTES_MAX {
        return Err(format!("it has more than {FILE_BYTES_MAX} bytes"));
    }
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(unreadable)?;
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(unreadable)?;
    Ok(bytes)
}

/// Text as editors save it. Names are ASCII, so bytes of another encoding are nearly always in comments.
fn text_of(bytes: &[u8]) -> String {
    let utf16 = |units: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&units.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match bytes {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n")
}

/// The directory of a file, and those above it: imports are written from the root of their project.
struct Directories(Vec<PathBuf>);

impl FileResolver for Directories {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let paths = self.0.iter().map(|directory| directory.join(name));
        let found = paths.filter(|path| is_source(path)).find_map(|path| read_file(&path).ok());
        File::from_source(name, &text_of(&found.ok_or_else(|| protox::Error::file_not_found(name))?))
    }
}
