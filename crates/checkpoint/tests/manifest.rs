//! Tests the format of manifests: golden bytes, all values are read back, and every kind of damage is found
//! and named.

use std::collections::BTreeMap;

use expect_test::expect_file;
use proptest::prelude::*;
use weir_checkpoint::manifest::FORMAT_VERSION;
use weir_checkpoint::state_object::SectionHeader;
use weir_checkpoint::{
    ChannelState, CheckpointKind, CheckpointStore, Incarnation, Manifest, MemoryCheckpoints, ObjectRef,
    OperatorState, OperatorTaskState, OutputState, SectionRef, SplitState, StateObjectWriter, SubtaskState,
    TableScope, TableState, TaskState, envelope, layout,
};
use weir_core::random::SplitMix64;
use weir_core::{
    AttemptNumber, CheckpointId, EventTime, FencingToken, JobId, SplitIndex, SubtaskIndex, Value,
};

const JOB: JobId = JobId(0x1234);
const INCARNATION: Incarnation = Incarnation(0xabcd);
const TOKEN: FencingToken = FencingToken { term: 3, attempt: AttemptNumber(2) };

/// The tables of one subtask of the window.
fn tables(first: u32, last: u32, random: &mut SplitMix64) -> Vec<TableState> {
    // Checksums of version 1 of state objects; a manifest does not read its objects.
    let (of_object, of_window) = match first {
        0 => (0x1f9a_56fa_d350_f773_6af5_430f_97f7_75f2, 0x064a_1ba5_551b_3b73_b089_baf3_34d1_ca97),
        _ => (0xdee2_8eaa_6e75_1cbc_8235_d12c_e1a4_62a7, 0x0ac2_d630_eb01_ef6d_c402_3fbd_56ac_8059),
    };
    let path = layout::state_object(JOB, INCARNATION, TOKEN, random);
    let object = ObjectRef { path, length: 131, checksum: of_object, inline: None };
    let window = SectionRef {
        object: object.clone(),
        offset: 16,
        length: 58,
        checksum: of_window,
        rows: 3,
        first_key_group: first,
        last_key_group: last,
        is_regrouped: false,
    };
    let checksum = 0xcd76_1113_58a1_0222_271e_7c4a_4789_2ce7;
    let (offset, length, rows) = (74, 57, 1);
    let ends = SectionRef {
        object,
        offset,
        length,
        checksum,
        rows,
        first_key_group: 0,
        last_key_group: 0,
        ..window
    };
    vec![
        TableState { name: "window".into(), version: 1, scope: TableScope::Keyed, sections: vec![window] },
        TableState { name: "ends".into(), version: 2, scope: TableScope::Shared, sections: vec![ends] },
    ]
}

/// A source and a window, with two subtasks each and all fields of version 1.
fn manifest() -> Manifest {
    let mut random = SplitMix64::new(1);
    let subtask = |index| SubtaskState::new(SubtaskIndex(index));
    let split = |index, position, is_finished| SplitState {
        index: SplitIndex(index),
        description: Value::from([("path", Value::from("a.csv"))]),
        position,
        is_finished,
    };
    let source = OperatorState {
        uid: "positions".into(),
        kind: "source".to_owned(),
        parallelism: 2,
        subtasks: vec![
            SubtaskState {
                watermark_out: EventTime(1_704_067_200_000_000),
                counters: BTreeMap::from([("bad_records".to_owned(), u64::MAX)]),
                splits: vec![split(0, Some(Value::Integer(i64::MIN)), false), split(2, None, false)],
                ..subtask(0)
            },
            SubtaskState { has_ended: true, splits: vec![split(1, Some(Value::Null), true)], ..subtask(1) },
        ],
    };
    let window = OperatorState {
        uid: "count".into(),
        kind: "window".to_owned(),
        parallelism: 2,
        subtasks: vec![
            SubtaskState { tables: tables(0, 63, &mut random), ..subtask(0) },
            SubtaskState {
                tables: tables(64, 127, &mut random),
                sink_states: vec![
                    Value::Float(0.1),
                    Value::from("ü \" \n"),
                    Value::List(vec![Value::Bool(true)]),
                ],
                committables: vec![
                    Value::from([("$float", Value::Float(f64::NEG_INFINITY)), ("$", Value::Null)]).into(),
                ],
                watermark_in: EventTime::MAX,
                ..subtask(1)
            },
        ],
    };
    Manifest {
        job: JOB,
        job_name: "positions per minute".to_owned(),
        incarnation: INCARNATION,
        checkpoint: CheckpointId(17),
        kind: CheckpointKind::Checkpoint,
        attempt: TOKEN,
        created_unix_ms: 1_704_067_201_234,
        key_group_count: 128,
        graph: bytes::Bytes::from_static(b"\x00graph\xff"),
        operators: vec![source, window],
        packing: None,
    }
}

/// The same with elements in flight, which version 2 added.
fn with_channels() -> Manifest {
    let mut manifest = manifest();
    let state = &mut manifest.operators[1].subtasks[0];
    let channel = |sender, section| ChannelState {
        edge: "positions Whole Main -> count Whole 0: Hash [0]".to_owned(),
        sender: SubtaskIndex(sender),
        watermark: EventTime(1_704_067_200_000_000),
        section,
    };
    let section = state.tables[1].sections[0].clone();
    state.channels = vec![channel(0, Some(section)), channel(1, None)];
    manifest
}

/// The same with write-ahead output, which version 3 added.
fn with_output() -> Manifest {
    let mut manifest = with_channels();
    let state = &mut manifest.operators[1].subtasks[1];
    let mut section = state.tables[0].sections[0].clone();
    section.object.path = layout::state_object(JOB, INCARNATION, TOKEN, &mut SplitMix64::new(3));
    let output = OutputState { checkpoint: CheckpointId(16), sequence: 1, ..Value::from("x").into() };
    state.committables.push(OutputState { sections: vec![section], ..output });
    manifest
}

/// The same with key groups that are ahead, which version 4 added.
fn with_ranges_ahead() -> Manifest {
    let mut manifest = with_output();
    let state = &mut manifest.operators[1].subtasks[1];
    state.watermark_in = EventTime(1_704_067_200_000_000);
    let watermark = EventTime(1_704_067_205_000_000);
    state.ahead = vec![weir_checkpoint::RangeWatermark { start: 96, end: 128, watermark }];
    manifest
}

/// The same with a file table, which version 5 added.
fn with_files() -> Manifest {
    let mut manifest = with_ranges_ahead();
    manifest.operators[1].subtasks[0].tables[0].name += "~files";
    manifest
}

/// The same with an inline object, which version 6 added.
fn with_inline_state() -> Manifest {
    let mut manifest = with_files();
    let mut writer = StateObjectWriter::new();
    let header = SectionHeader { table: "small".into(), rows: 1, first_key_group: 2, last_key_group: 3 };
    writer.append(header, b"rows").expect("the name is short");
    let path = layout::state_object(JOB, INCARNATION, TOKEN, &mut SplitMix64::new(6));
    let (bytes, mut sections) = writer.finish(&path);
    sections[0].make_inline(&bytes, &path);
    let table = TableState { name: "small".into(), version: 1, scope: TableScope::Keyed, sections };
    manifest.operators[1].subtasks[0].tables.push(table);
    manifest.pack(None, || unreachable!("it needs no index"));
    manifest
}

/// The disk format, with escapes for the bytes that are not text.
#[test]
fn golden_bytes_of_version_6() {
    let bytes = with_inline_state().encode().expect("it keeps the rules");
    assert!(bytes.starts_with(format!("weir-manifest {FORMAT_VERSION} ").as_bytes()));
    expect_file!["golden/manifest-v6"].assert_eq(&format!("{}\n", bytes.escape_ascii()));
    assert_eq!(Manifest::decode(&bytes, "golden").expect("it is whole"), with_inline_state());
}

#[tokio::test]
async fn inline_state_is_read_without_the_store_and_verified() {
    let manifest = with_inline_state();
    assert_eq!(manifest.objects(), with_files().objects());
    let state = manifest.operators[1].subtasks[0].clone();
    let mut section = state.tables[2].sections[0].clone();
    let state = TaskState { operators: vec![OperatorTaskState { uid: "count".into(), state }] };
    assert!(state.object_paths().all(|path| path != section.object.path));
    let sent = state.encode().expect("it keeps the rules");
    assert_eq!(TaskState::decode(&sent, "task").expect("it is whole"), state);

    let store = MemoryCheckpoints::new();
    assert_eq!(store.get_section(&section).await.expect("it is inline"), "rows");
    let mut damaged = section.object.inline.take().expect("it is inline").to_vec();
    *damaged.last_mut().expect("it has rows") ^= 1;
    section.object.inline = Some(damaged.into());
    assert_eq!(store.get_section(&section).await.expect_err("a bit is wrong").code(), "checkpoint-checksum");
    assert_eq!(store.read_count(), 0);
}

#[test]
fn section_that_two_subtasks_name_needs_version_6_and_counts_once() {
    let mut writer = StateObjectWriter::new();
    let header = SectionHeader { table: "t~files".into(), rows: 1, first_key_group: 0, last_key_group: 127 };
    writer.append(header, b"file").expect("the name is short");
    let (bytes, sections) =
        writer.finish(&layout::state_object(JOB, INCARNATION, TOKEN, &mut SplitMix64::new(6)));
    let written = &sections[0];
    assert_eq!(&written.regrouped(written.key_groups()), written);
    let mut shared = manifest();
    for (index, subtask) in (0..).zip(&mut shared.operators[1].subtasks) {
        let own = written.regrouped(weir_core::KeyGroupRange::of_subtask(index, 2, 128));
        let open = |section| weir_checkpoint::state_object::open_section(section, bytes.slice(16..), "x");
        let unmarked = SectionRef { is_regrouped: false, ..own.clone() };
        assert_eq!([open(&own).is_ok(), open(&unmarked).is_ok()], [true, false]);
        let sections = vec![own.clone()];
        subtask.tables.push(TableState {
            name: "t~files".into(),
            version: 1,
            scope: TableScope::Keyed,
            sections,
        });
    }
    assert_eq!(shared.state_bytes(), manifest().state_bytes() + written.length);
    let encoded = shared.encode().expect("it keeps the rules");
    assert!(encoded.starts_with(b"weir-manifest 6 "));
    assert_eq!(Manifest::decode(&encoded, "x").expect("it is whole").operators, shared.operators);
}

/// The checksum is right, as after a mistake of the writer.
#[test]
fn packed_lists_that_are_cut_are_refused_and_changed_ones_never_panic() {
    let bytes = with_inline_state().encode().expect("it keeps the rules");
    let (_, body) = envelope::open("weir-manifest", FORMAT_VERSION, &bytes, "x").expect("it is whole");
    let decode = |body: &[u8]| Manifest::decode(&envelope::seal("weir-manifest", 6, body), "x");
    let lists_at = body.iter().position(|byte| *byte == b'\n').expect("the JSON is one line");
    for at in lists_at..body.len() {
        assert!(decode(&body[..at]).expect_err("it is cut").is_damage(), "{at}");
        for byte in [0, 1, 7, 0xff].into_iter().filter(|byte| *byte != body[at]) {
            let changed = [&body[..at], &[byte], &body[at + 1..]].concat();
            assert_ne!(decode(&changed).ok(), Some(with_inline_state()), "{byte} at {at}");
        }
    }
}

#[test]
fn manifest_without_sections_is_packed_too() {
    let mut empty = Manifest { operators: Vec::new(), ..manifest() };
    empty.pack(None, || unreachable!("it needs no index"));
    let bytes = empty.encode().expect("it keeps the rules");
    assert!(bytes.starts_with(b"weir-manifest 6 "));
    assert_eq!(Manifest::decode(&bytes, "x").expect("it is whole"), empty);
}

/// The metadata of a job keeps the states of its finished tasks.
#[test]
fn task_state_of_an_earlier_release_is_read() {
    let state = manifest().operators.remove(1).subtasks.remove(0);
    let state = TaskState { operators: vec![OperatorTaskState { uid: "count".into(), state }] };
    let body = serde_json::to_vec(&state).expect("it is plain data");
    for version in 3..=5 {
        let bytes = envelope::seal("weir-task-state", version, &body);
        assert_eq!(TaskState::decode(&bytes, "task").expect("it is whole"), state);
    }
}

/// The disk format. When this fails, old checkpoints can no longer be read: make a new version instead.
#[test]
fn golden_bytes() {
    let bytes = with_files().encode().expect("it keeps the rules");
    expect_file!["golden/manifest-v5"].assert_eq(&String::from_utf8_lossy(&bytes));
    assert_eq!(Manifest::decode(&bytes, "golden").expect("it is whole"), with_files());
    let bytes = with_ranges_ahead().encode().expect("it keeps the rules");
    expect_file!["golden/manifest-v4"].assert_eq(&String::from_utf8_lossy(&bytes));
    assert_eq!(Manifest::decode(&bytes, "golden").expect("it is whole"), with_ranges_ahead());
    let manifest_3 = with_output();
    let bytes = manifest_3.encode().expect("it keeps the rules");
    let text = String::from_utf8(bytes.to_vec()).expect("a manifest is text");
    expect_file!["golden/manifest-v3"].assert_eq(&text);
    assert_eq!(Manifest::decode(&bytes, "golden").expect("it is whole"), manifest_3);
    let golden = include_bytes!("golden/manifest-v2");
    assert_eq!(Manifest::decode(golden, "golden").expect("version 2 stays readable"), with_channels());
    let golden = include_bytes!("golden/manifest-v1");
    assert_eq!(Manifest::decode(golden, "golden").expect("version 1 stays readable"), manifest());
}

/// Carries b7 of the failure list: a half-written manifest is never taken for one.
#[test]
fn b7_manifest_cut_at_every_byte_is_found() {
    let bytes = manifest().encode().expect("it keeps the rules");
    for end in 0..bytes.len() {
        let error = Manifest::decode(&bytes[..end], "x/chk-17/manifest").expect_err("it is cut");
        assert_eq!(error.code(), "checkpoint-torn", "{end}");
        assert!(error.to_string().contains("'x/chk-17/manifest'"), "{error}");
    }
    let longer = [&bytes[..], b" "].concat();
    assert_eq!(Manifest::decode(&longer, "x").expect_err("it is longer").code(), "checkpoint-torn");
}

/// Carries b7 of the failure list: every bit counts, those of the first line too.
#[test]
fn b7_every_flipped_bit_of_a_manifest_is_found() {
    let mut bytes = manifest().encode().expect("it keeps the rules").to_vec();
    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let error = Manifest::decode(&bytes, "x/chk-17/manifest").expect_err("a bit is wrong");
        assert!(error.is_damage(), "bit {bit}: {error}");
        assert!(error.to_string().contains("'x/chk-17/manifest'"), "{error}");
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    assert!(Manifest::decode(&bytes, "x").is_ok());
}

/// Retention keeps the objects that manifests refer to, so manifests have to refer to write-ahead output.
#[test]
fn output_that_was_written_ahead_is_needed_like_state() {
    let (without, with) = (manifest(), with_output());
    let output = &with.operators[1].subtasks[1].committables[1].sections[0].object.path;
    assert!(with.objects().contains_key(output.as_str()) && !without.objects().contains_key(output.as_str()));
    let subtask = with.operators[1].subtasks[1].clone();
    let state = TaskState { operators: vec![OperatorTaskState { uid: "count".into(), state: subtask }] };
    assert!(state.object_paths().any(|path| path == output));
}

#[test]
fn objects_and_bytes_are_summed_up() {
    let manifest = manifest();
    assert_eq!(manifest.objects().len(), 2);
    assert!(manifest.objects().iter().all(|(path, object)| *path == object.path));
    assert_eq!(manifest.state_bytes(), 2 * (48 + 6 + 4 + 48 + 4 + 5));
    let keyed = &manifest.operators[1].subtasks[1].tables[0].sections[0];
    assert!(keyed.intersects(0, 65) && keyed.intersects(127, 128) && !keyed.intersects(0, 64));
}

/// Each of these manifests would lose state, or read objects of another job.
#[test]
fn manifests_that_break_a_rule_are_neither_written_nor_read() {
    type Change = fn(&mut Manifest);
    let changes: &[(&str, Change)] = &[
        ("subtask 0 of 'positions", |m| {
            *m = with_channels();
            m.operators[1].subtasks[0].channels[1].sender = SubtaskIndex(0);
        }),
        ("does not fit", |m| {
            *m = with_channels();
            let channel = &mut m.operators[1].subtasks[0].channels[0];
            channel.section.as_mut().expect("it has one").offset = u64::MAX;
        }),
        ("key groups", |m| m.key_group_count = 0),
        ("comes twice", |m| m.operators[1].uid = "positions".into()),
        ("subtasks in order", |m| m.operators[0].subtasks.truncate(1)),
        ("subtasks in order", |m| m.operators[0].subtasks.swap(0, 1)),
        ("split 0 twice", |m| m.operators[0].subtasks[0].splits[1].index = SplitIndex(0)),
        ("table 'ends' twice", |m| m.operators[1].subtasks[0].tables[0].name = "ends".into()),
        ("has key group", |m| m.key_group_count = 100),
        ("does not fit", |m| section(m).offset += 100),
        ("does not fit", |m| section(m).offset = u64::MAX),
        ("does not fit", |m| section(m).first_key_group = 64),
        ("'.' or '..'", |m| section(m).object.path = "../../etc/passwd".into()),
        ("not a state object", |m| section(m).object.path = "data/x".into()),
        ("not a state object", |m| m.kind = CheckpointKind::Savepoint),
        ("two lengths or checksums", |m| section(m).object.length += 1),
        ("nested deeper", |m| {
            let deep = (0..70).fold(Value::Null, |inner, _| Value::List(vec![inner]));
            m.operators[1].subtasks[0].committables.push(deep.into());
        }),
    ];
    for (reason, change) in changes {
        let mut changed = manifest();
        change(&mut changed);
        let error = changed.encode().expect_err(reason);
        assert_eq!(error.code(), "checkpoint-malformed");
        assert!(error.to_string().contains(reason), "{reason}: {error}");
    }
}

fn section(manifest: &mut Manifest) -> &mut weir_checkpoint::SectionRef {
    &mut manifest.operators[1].subtasks[0].tables[0].sections[0]
}

#[test]
fn savepoints_name_their_objects_relative_to_themselves() {
    let mut savepoint = manifest();
    savepoint.kind = CheckpointKind::Savepoint;
    let mut random = SplitMix64::new(2);
    for subtask in &mut savepoint.operators[1].subtasks {
        let path = layout::savepoint_object(&mut random);
        for section in subtask.tables.iter_mut().flat_map(|table| &mut table.sections) {
            section.object.path.clone_from(&path);
        }
    }
    assert_eq!(savepoint.path(), "manifest");
    let bytes = savepoint.encode().expect("it keeps the rules");
    assert_eq!(Manifest::decode(&bytes, "s").expect("it is whole"), savepoint);
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(Value::Integer),
        any::<u64>().prop_map(|bits| Value::Float(f64::from_bits(bits))),
        any::<f64>().prop_map(Value::Float),
        any::<i32>().prop_map(|whole| Value::Float(f64::from(whole))),
        ".*".prop_map(Value::Text),
    ];
    let key = prop_oneof![".*", "\\$*float", "\\${0,3}"];
    leaf.prop_recursive(4, 24, 5, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Value::List),
            prop::collection::btree_map(key.clone(), inner, 0..5).prop_map(Value::Map),
        ]
    })
}

/// Text that is equal only for equal bits, also for NaN.
fn bits(value: &Value) -> String {
    match value {
        Value::Float(number) => format!("{:x}", number.to_bits()),
        Value::List(items) => format!("{:?}", items.iter().map(bits).collect::<Vec<_>>()),
        Value::Map(fields) => format!("{:?}", fields.iter().map(|(k, v)| (k, bits(v))).collect::<Vec<_>>()),
        other => format!("{other:?}"),
    }
}

proptest! {
    /// A position or committable that changes by one bit loses or duplicates data.
    #[test]
    fn values_survive_the_round_trip_to_the_last_bit(
        states in prop::collection::vec(value(), 0..4),
        position in prop::option::of(value()),
    ) {
        let mut manifest = manifest();
        manifest.operators[0].subtasks[0].splits[0].position.clone_from(&position);
        let outputs = states.iter().cloned().map(OutputState::from);
        manifest.operators[1].subtasks[1].committables = outputs.collect();
        let bytes = manifest.encode().expect("it keeps the rules");
        let read = Manifest::decode(&bytes, "x").expect("it is whole");
        let positions = |m: &Manifest| m.operators[0].subtasks[0].splits[0].position.as_ref().map(bits);
        prop_assert_eq!(positions(&read), position.as_ref().map(bits));
        let outputs = &read.operators[1].subtasks[1].committables;
        let committables: Vec<String> = outputs.iter().map(|output| bits(&output.description)).collect();
        prop_assert_eq!(committables, states.iter().map(bits).collect::<Vec<_>>());
    }

    /// Arbitrary bytes give an error and never a panic.
    #[test]
    fn arbitrary_bytes_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        prop_assert!(Manifest::decode(&bytes, "x").is_err());
        let _ = weir_checkpoint::state_object::read_object(&bytes.into(), "x");
    }
}
