//! `kafka_source` against a real broker whose disk has changed a byte.

use weir_testkit::source_contract::{SourceOutput, context, read};
use weir_testkit::{KafkaBroker, TestSource};

use crate::KafkaSource;
use crate::tests::{source, splits, tokio_run};

/// Where a batch has the version of its format, which its checksum does not cover.
const VERSION_AT: usize = 16;

/// librdkafka reports a damaged batch and reads on: behind it, or in the middle of what it has fetched.
#[test]
fn damaged_batch_stops_the_job_and_nothing_behind_it_is_read() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        for id in [1_111_111, 2_222_222, 3_333_333] {
            broker.produce("in", &[(0, "k", Some(&format!("{{\"id\":{id}}}")))]);
        }
        let map = source(&broker, "in", &[("end", "latest".into())]);
        for (batch, is_in_value) in [(0, true), (1, true), (2, true), (1, false)] {
            // The batches have one length, and end with `}` and the count of their headers.
            let flip = |log: &mut [u8]| {
                let length = log.len() / 3;
                log[batch * length + if is_in_value { length - 3 } else { VERSION_AT }] ^= 4;
            };
            let found = splits(&map).await;
            broker.damage("in", flip);
            let mut reader = KafkaSource.reader(context(&map, found, 1, 100)).await.expect("opens");
            let mut output = SourceOutput::default();
            let error = read(reader.as_mut(), usize::MAX, &mut output).await.err();
            let rows: Vec<String> = output.rows.into_values().flatten().collect();
            let error = error.unwrap_or_else(|| panic!("batch {batch}, {is_in_value}: {rows:?}"));
            assert_eq!(error.code, "kafka-damaged", "{error}");
            assert!(error.message.contains(&format!("is damaged at offset {batch}")), "{error}");
            assert_eq!(rows, ["1111111,", "2222222,"][..batch]);
            broker.damage("in", flip);
        }
    });
}
