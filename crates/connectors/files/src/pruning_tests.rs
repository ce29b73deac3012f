//! Directories that a source skips, and what a restored job makes of them.

use weir_connector_api::Split;
use weir_connector_spec::texts;
use weir_core::Value;
use weir_testkit::TestSource;
use weir_testkit::source_contract::{SourceOutput, context, read, resume};

use crate::FileSource;
use crate::settings::SourceSettings;
use crate::source_tests::{settings, splits};

#[tokio::test]
async fn skipped_file_is_finished_and_positions_hold_under_other_conditions() {
    let directory = tempfile::tempdir().expect("a directory");
    for name in ["a", "b", "c"] {
        let partition = directory.path().join(format!("s={name}"));
        std::fs::create_dir(&partition).expect("creates");
        std::fs::write(partition.join("part"), "{\"n\":1}\n{\"n\":2}\n").expect("writes");
    }
    let needing = |condition: &str| {
        let needed = ("needed_partitions", Value::List(vec![texts(condition.split(' '))]));
        settings(directory.path(), &[("format", "json".into()), ("partition_by", texts(["s"])), needed])
    };
    let run = async |condition: &str, splits: Vec<Split>, events: usize| {
        let mut reader = FileSource.reader(context(&needing(condition), splits, 3, 1)).await.expect("opens");
        let mut output = SourceOutput::default();
        read(reader.as_mut(), events, &mut output).await.expect("reads");
        let rows = Vec::from_iter(output.rows.into_values().flatten()).join(" ");
        (rows, reader.positions().expect("has positions"))
    };
    let unread = splits(&needing("= s b"), 1).await.expect("lists");
    let (rows, positions) = run("= s b", unread.clone(), 2).await;
    assert_eq!(rows, "1,b");
    let saved = resume(&unread, positions.clone());
    assert_eq!(run("> n 9", saved.clone(), usize::MAX).await.0, "2,b 1,c 2,c");
    assert_eq!(run("<> s b", saved.clone(), usize::MAX).await.0, "1,c 2,c");

    let skipped = Split { position: positions[0].position.clone(), ..unread[0].clone() };
    let settings = SourceSettings::of_checked(&"in".into(), &needing("= s b")).expect("they are right");
    let warnings = crate::unread::warnings(&settings, &[skipped], &saved).expect("lists");
    assert_eq!(warnings, [""; 0], "a skipped file has neither changed nor is it new");
}
