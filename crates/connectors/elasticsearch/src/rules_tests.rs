//! The rules and the contract of all sinks, against the mock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arrow_schema::Schema;
use async_trait::async_trait;
use proptest::prelude::*;
use weir_connector_api::connector::SinkProperties;
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::{CommitContext, Result, Sink, SinkCommitter, SinkContext, SinkFactory, SinkWriter};
use weir_core::Settings;
use weir_testkit::rules::{
    FaultySetup, History, Migration, Outcome, RefusedUpdate, SinkCheck, Values, updating,
};
use weir_testkit::sink_contract::{SinkHarness, key_of, script};

use crate::ElasticsearchSink;
use crate::mock::Mock;
use crate::tests::settings;

weir_testkit::sink_rules!(elasticsearch_sink {
    values: values,
    migration: migration,
    refused_update: refused_update,
    equal_keys: "Ids are compared as bytes. A second key with the same id is refused.",
    faulty_setup: revoked_right,
    history: replaced_index,
});

weir_testkit::source_rules!(elasticsearch_keys {
    values: "It gives only keys, and the test of a rebuild's reading covers their types.",
    migration: "It reads once, for a moment.",
    refused_update: "It gives no updates.",
    faulty_setup: "Its first request is made at submission, and none is repeated after a refusal.",
    history: "It has no position.",
});

fn check(mock: &Mock) -> SinkCheck<'_, impl AsyncFn() -> Vec<String>> {
    let (map, input) = (settings(&mock.url, "key=id"), updating("id STRING, n BIGINT"));
    SinkCheck::new(&ElasticsearchSink, map, input, async || mock.documents())
}

async fn refusing_666() -> Mock {
    let mock = Mock::start().await;
    mock.state().item_faults =
        Some(Box::new(|of| of.contains("666").then_some((400, "mapper_parsing_exception"))));
    mock
}

async fn values() -> Values {
    let (rows, shown) =
        (r#"+I "Ł\n/\\}" -9223372036854775808"#, "t/Ł\n/\\} {id:Ł\\n/\\\\},n:-9223372036854775808}");
    check(&Mock::start().await).values(rows, &[shown]).await
}

async fn migration() -> Migration {
    let mock = refusing_666().await;
    let migrate = async || mock.state().item_faults = None;
    check(&mock).migration("+I a 1", migrate, "+U a 666", &["t/a {id:a,n:666}"]).await
}

async fn refused_update() -> RefusedUpdate {
    check(&refusing_666().await).refused_update("+I a 1", "-U a 1 | +U a 666").await
}

async fn revoked_right() -> FaultySetup {
    let mock = Mock::start().await;
    let revoke = async || mock.state().item_faults = Some(Box::new(|_| Some((403, "security_exception"))));
    check(&mock).faulty_setup("+I a 1", revoke, "+I b 2", "let the user write").await
}

async fn replaced_index() -> History {
    let mock = Mock::start().await;
    mock.state().indexes.insert("t".to_owned(), 1);
    let replace = async || _ = mock.state().indexes.insert("t".to_owned(), 2);
    check(&mock).history("+I a 1", replace, "+I b 2", Outcome::Stops("deleted or replaced")).await
}

/// The sink with the fence that it relies on: the engine ends the orders of earlier attempts.
#[derive(Default)]
struct Leased(Arc<AtomicU32>);

impl SinkFactory for Leased {
    fn kind(&self) -> &'static str {
        ElasticsearchSink.kind()
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(LeasedSink {
            inner: ElasticsearchSink.configure(settings)?,
            newest_attempt: Arc::clone(&self.0),
        }))
    }
}

struct LeasedSink {
    inner: Box<dyn Sink>,
    newest_attempt: Arc<AtomicU32>,
}

#[async_trait]
impl Sink for LeasedSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        self.inner.describe(settings, input)
    }

    fn slots(&self) -> Option<u32> {
        self.inner.slots()
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        self.inner.divide_state(division)
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        self.inner.writer(context).await
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        if self.newest_attempt.fetch_max(context.token.attempt.0, Ordering::Relaxed) > context.token.attempt.0
        {
            context.control.cancel();
        }
        self.inner.committer(context).await
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(300))]

    #[test]
    fn index_has_what_is_published(script in script(100), has_key: bool, ends_twice: bool) {
        let expected = |rows: &[i64]| {
            let by_id = BTreeMap::from_iter(rows.iter().map(|n| (if has_key { key_of(*n) } else { *n }, *n)));
            let mut all = Vec::from_iter(by_id.into_values());
            all.sort_unstable();
            all
        };
        weir_testkit::rules::prove(async {
            let (mock, sink) = (Mock::start().await, Leased::default());
            let map = settings(&mock.url, if has_key { "key=k" } else { "" });
            let mut harness = SinkHarness::open(&sink, map, 2).await;
            harness
                .run(&script, |at| assert_eq!(mock.numbers(), expected(&at.covered[..at.published_rows])))
                .await;
            harness.end(ends_twice).await;
            assert_eq!(mock.numbers(), expected(&harness.covered));
        });
    }
}
