//! Takes a named job over from another site.
//!
//! ```text
//! check -> fetch the state -> claim -> check the last copy -> fence -> fetch the rest -> write the book
//! ```
//! Until the claim, the other site is not disturbed. Until the book is written, nothing runs here, and
//! another promotion begins anew with the next claim.

use std::sync::Arc;

use weir_checkpoint::{Manifest, ObjectRef};
use weir_connector_api::promotion::Step;
use weir_proto::v1;

use super::Site;
use super::arrival::Arrival;
use super::outlooks::objections;
use super::status::Copied;
use crate::named::Drivers;
use crate::named_book::{Desired, Tenure};
use crate::standby_bucket::{Claim, JobCopy, RevisionFile, Trouble};

const NO_COPY: &str =
    "its first copy is not complete, so only `weir apply` under another name can start it here";
const UNUSABLE: &str = "this site cannot use the standby bucket, whose credentials are WEIR_STANDBY_AWS_*";
const UNFINISHED: &str = "the other site has lost the job, which runs nowhere until a promotion succeeds";

struct Promotion<'p> {
    site: &'p Site,
    request: &'p v1::PromoteJobRequest,
    /// The claim that it found.
    holder: Claim,
    answer: v1::PromoteJobResponse,
    has_claimed: bool,
}

fn objects_of(manifest: Option<&Manifest>) -> Vec<ObjectRef> {
    manifest.map(Manifest::objects).unwrap_or_default().into_values().cloned().collect()
}

impl Site {
    /// Promotes this site for one job, or says what that would do. Must not be dropped within a term.
    pub(crate) async fn promote(
        &self,
        request: &v1::PromoteJobRequest,
        drivers: &Drivers,
    ) -> v1::PromoteJobResponse {
        let name = &request.name;
        let right = Arc::clone(self.promotions.lock().entry(name.clone()).or_default());
        let _turn = right.lock().await;
        let refused = |problem| v1::PromoteJobResponse { problems: vec![problem], ..Default::default() };
        let holder = match self.holder(name).await {
            Ok(Some(holder)) => holder,
            Ok(None) => {
                return refused(
                    "the standby bucket has no such job: `weir standby status` lists them".into(),
                );
            }
            Err(Trouble(problem)) => return refused(problem),
        };
        if self.context.named.book(name).is_some_and(|book| book.tenure.token == holder.token) {
            return v1::PromoteJobResponse { was_here: true, ..Default::default() };
        }
        let mut promotion =
            Promotion { site: self, request, holder, answer: Default::default(), has_claimed: false };
        let failure = Box::pin(promotion.run(drivers)).await.err();
        let mut answer = promotion.answer;
        answer.problems.extend(failure.map(|trouble| trouble.0));
        if promotion.has_claimed && !answer.problems.is_empty() {
            answer.problems.push(UNFINISHED.to_owned());
        }
        answer
    }
}

impl Promotion<'_> {
    async fn run(&mut self, drivers: &Drivers) -> Result<(), Trouble> {
        let Site { context, bucket, .. } = self.site;
        self.check_name()?;
        let (copy, arrival) = self.examine(Step::Preview).await?;
        arrival.job.store.check().await?;
        // Until its claim a standby only reads the bucket, so nothing else shows that it may not write.
        if self.request.dry_run && self.request.verify {
            bucket.check().await.map_err(|why| Trouble(format!("{UNUSABLE}: {why}")))?;
        }
        if self.request.dry_run || !self.answer.problems.is_empty() {
            return Ok(());
        }
        // Damage shows while the other site can still go on.
        self.unless_replaced(&copy, self.fetch(&copy, &arrival).await).await?;
        let (generation, token) = (self.holder.generation + 1, context.stores.draw().max(1));
        let claim = Claim { generation, token, site: bucket.site.clone(), ..self.holder.clone() };
        context.meta.leads().await.map_err(|error| Trouble(error.to_string()))?;
        bucket.claim(&self.request.name, &claim).await?;
        self.has_claimed = true;
        let (copy, mut arrival) = self.examine(Step::Fence).await?;
        if !self.answer.problems.is_empty() {
            return Ok(());
        }
        self.fetch(&copy, &arrival).await?;
        arrival.book.tenure = Tenure { token, generation, ..Tenure::default() };
        self.install(arrival, drivers).await
    }

    /// Checks that the job takes the place of none but its earlier self, or one that has never run.
    fn check_name(&self) -> Result<(), Trouble> {
        let name = &self.request.name;
        Err(Trouble(match self.site.context.named.book(name) {
            None => return Ok(()),
            Some(book)
                if (book.has_moved() || book.is_unclaimed())
                    && book.run.is_none()
                    && book.desired() != Desired::Purged =>
            {
                return Ok(());
            }
            Some(book) if book.tenure.generation > 0 => {
                format!(
                    "this cluster has not finished giving the job up: `weir info {name}` shows its last run"
                )
            }
            Some(_) => {
                format!("this cluster has another job of this name: `weir delete --purge {name}` removes it")
            }
        }))
    }

    async fn newest_copy(&self) -> Result<JobCopy, Trouble> {
        let copy = self.site.bucket.newest_copy(&self.request.name, self.holder.first_generation).await?;
        copy.ok_or_else(|| Trouble(NO_COPY.to_owned()))
    }

    /// Excuses a missing object if a site that still runs has replaced the copy meanwhile.
    async fn unless_replaced(&self, copy: &JobCopy, outcome: Result<(), Trouble>) -> Result<(), Trouble> {
        let is_missing = outcome.as_ref().is_err_and(|trouble| trouble.0.ends_with("[checkpoint-not-found]"));
        if is_missing && self.newest_copy().await? != *copy { Ok(()) } else { outcome }
    }

    /// Judges the newest copy, and begins the answer anew with that.
    async fn examine(&mut self, step: Step) -> Result<(JobCopy, Arrival), Trouble> {
        let (site, copy) = (self.site, self.newest_copy().await?);
        let manifest = copy.manifest()?;
        let shown = site.shown(&copy.book, Some(&Copied::of(&copy, manifest.as_ref())), &self.holder.site);
        self.answer = v1::PromoteJobResponse { copy: Some(shown), ..Default::default() };
        let whole = self.check_objects(&copy, manifest.as_ref()).await;
        let whole = self.unless_replaced(&copy, whole).await;
        self.answer.problems.extend(whole.err().map(|trouble| trouble.0));
        let arrival = site.arrival(&copy, self.request, &mut self.answer).await?;
        let outlooks = site.retire(&arrival.runs, step).await;
        // These jobs publish nothing here.
        if !(arrival.book.has_finished() || arrival.book.is_deleted() && copy.is_at_rest()) {
            self.answer.outlooks.extend(outlooks);
        }
        self.answer.problems.extend(objections(&self.answer.outlooks, &arrival.runs, self.request));
        Ok((copy, arrival))
    }

    async fn check_objects(&self, copy: &JobCopy, manifest: Option<&Manifest>) -> Result<(), Trouble> {
        let (bucket, directory) = (&self.site.bucket, copy.objects());
        let inventory = bucket.inventory(&bucket.store, std::slice::from_ref(&directory)).await?;
        let mut objects = objects_of(manifest);
        objects.extend(copy.files.iter().map(RevisionFile::object));
        if let Some(ObjectRef { path, .. }) = objects.iter().find(|of| !inventory.has(&directory, of)) {
            return Err(Trouble(format!(
                "its copy lacks all or part of '{directory}{path}' [checkpoint-not-found]"
            )));
        }
        if self.request.dry_run && self.request.verify {
            inventory.verify(&directory, objects).await
        } else {
            Ok(())
        }
    }

    /// Brings the models and the state into the store of this site. Workers never read the standby bucket.
    async fn fetch(&self, copy: &JobCopy, arrival: &Arrival) -> Result<(), Trouble> {
        let (bucket, directory) = (&self.site.bucket, copy.objects());
        let source = (&bucket.store, directory.as_str());
        let models = Vec::from_iter(copy.files.iter().filter(|file| file.is_model).map(RevisionFile::object));
        let folders =
            Vec::from_iter(models.iter().filter_map(|of| Some(of.path.rsplit_once('/')?.0.to_owned())));
        bucket.inventory(&arrival.job.store, &folders).await?.fetch(source, "", models).await?;
        let Some(manifest) = &arrival.manifest else { return Ok(()) };
        let mut inventory = bucket.inventory(&arrival.store, &[String::new()]).await?;
        let needed = manifest.objects();
        inventory.delete(|path| !needed.contains_key(path)).await?;
        inventory.fetch(source, "", objects_of(Some(manifest))).await?;
        inventory.put(manifest.path(), manifest.encode()?).await
    }

    /// Writes the book, from which the driver of the job goes on.
    async fn install(
        &self,
        Arrival { mut book, declarations, .. }: Arrival,
        drivers: &Drivers,
    ) -> Result<(), Trouble> {
        let context = &self.site.context;
        let turn = context.named.turn().await;
        self.check_name()?;
        let before = context.named.book(&book.name);
        if let Some(before) = &before {
            // What it has left here goes with its new state, which may be a copy with the same hidden output.
            let left = before.stored_checkpoints().flat_map(|of| of.paths.clone());
            match &mut book.state.owned {
                Some(owned) => owned.paths.extend(left),
                None => book.obsolete.extend(before.stored_checkpoints().cloned()),
            }
            book.owner.clone_from(&before.owner);
        }
        book.run_key = context.stores.draw();
        turn.import(&book, &declarations).await?;
        if before.is_none() {
            drivers.add(&book.name);
        }
        tracing::warn!(name = book.name, from = self.holder.site, "this site has taken a job over");
        Ok(())
    }
}
