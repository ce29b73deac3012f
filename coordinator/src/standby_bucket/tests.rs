//! Claims, announcements and transfers, on stores in memory.

use weir_checkpoint::MemoryCheckpoints;

use super::*;
use crate::named_book::Tenure;

fn bucket() -> Bucket {
    let store = Arc::new(MemoryCheckpoints::new());
    Bucket::new("east", store.clone(), store)
}

#[tokio::test]
async fn promotion_finds_the_runs_after_the_copy_and_no_run_starts_after_it() {
    let (bucket, tenure) = (bucket(), Tenure { token: 7, generation: 9, ..Tenure::default() });
    let book = Book { name: "orders".into(), tenure, ..Book::default() };
    let run = |job: &str| Announcement { job: job.into(), ..Announcement::default() };
    for (key, job) in [(8, "earlier"), (9, "copied"), (10, "later")] {
        bucket.announce(&book, key, &run(job)).await.unwrap();
    }
    let claim = |generation, token| Claim { generation, token, site: "west".into(), ..Claim::default() };
    bucket.claim("orders", &claim(9, 7)).await.unwrap();
    bucket.claim("orders", &claim(10, 1)).await.unwrap();
    assert!(bucket.claim("orders", &claim(10, 2)).await.is_err(), "only one promotion wins");
    assert_eq!(bucket.newest_claim("orders").await.unwrap(), Some(claim(10, 1)));

    let state = Some(StateCopy { job: "copied".into(), ..StateCopy::default() });
    let copy = JobCopy { book: book.clone(), state, files: Vec::new() };
    assert_eq!(bucket.later_runs(&copy).await.unwrap(), [run("later")]);
    let refusal = bucket.announce(&book, 11, &run("too-late")).await.unwrap_err();
    assert!(refusal.0.contains("site 'west' was promoted"), "{refusal}");
}

#[tokio::test]
async fn only_missing_and_torn_objects_are_copied_and_damaged_ones_never() {
    let (bucket, memory) = (bucket(), MemoryCheckpoints::new());
    let source: Arc<dyn CheckpointStore> = Arc::new(memory.clone());
    let mut objects = Vec::new();
    for name in ["whole", "torn", "missing", "damaged"] {
        objects.push(source.put_new(name, name.into()).await.unwrap());
    }
    memory.damage("damaged", Some("DAMAGED".into()));
    bucket.store.create("to/whole", "whole".into()).await.unwrap();
    bucket.store.create("to/torn", "to".into()).await.unwrap();
    let mut inventory = bucket.inventory(&bucket.store, &["to".to_owned()]).await.unwrap();
    inventory.fetch((&source, ""), "to/", objects[..3].to_vec()).await.unwrap();
    assert_eq!(memory.read_count(), 2);
    let refusal = inventory.fetch((&source, ""), "to/", objects).await.unwrap_err();
    assert!(refusal.0.contains("checkpoint-checksum"), "{refusal}");
    let listed = bucket.store.list("").await.unwrap();
    let listed = Vec::from_iter(listed.iter().map(|of| (of.path.as_str(), of.length)));
    assert_eq!(listed, [("to/missing", 7), ("to/torn", 4), ("to/whole", 5)]);
}
