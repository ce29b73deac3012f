//! `GetStandby` and `PromoteJob`, and the check that no other site holds the name of a new job.

use tonic::Status;
use weir_core::Problem;
use weir_proto::v1::{self, TokenRole as Role};

use super::apply::check_name;
use super::{NamedJobs, action, to_its_end};
use crate::access::{Credentials, check_job};
use crate::job::submit::whole_job;
use crate::named_book::Book;
use crate::standby::Site;

const REPLACEMENTS_MAX: usize = 100;
const REPLACEMENT_BYTES_MAX: usize = 4096;

fn check_request(request: &v1::PromoteJobRequest) -> Result<(), String> {
    check_name(&request.name).map_err(|_| "no job can have this name".to_owned())?;
    let mut texts = request.replacements.iter().flat_map(<[&String; 2]>::from);
    if request.replacements.len() > REPLACEMENTS_MAX
        || texts.any(|text| !(1..=REPLACEMENT_BYTES_MAX).contains(&text.len()))
    {
        return Err(format!(
            "a promotion takes at most {REPLACEMENTS_MAX} replacements, each side of 1 to \
             {REPLACEMENT_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}

impl NamedJobs {
    async fn site(&self) -> Result<Site, Status> {
        self.confirm_lead().await?;
        let cure = "the cluster has no standby bucket: set WEIR_STANDBY for each `weir coordinator`";
        self.site.clone().ok_or_else(|| Status::failed_precondition(cure))
    }

    pub(super) async fn standby_status(&self, by: &Credentials) -> Result<v1::StandbyStatus, Status> {
        let caller = self.access.admit(by, &action(Role::Viewer, "view", ""))?;
        let mut status = self.site().await?.status().await;
        status.copies.retain(|copy| check_job(&caller, &copy.name).is_ok());
        Ok(status)
    }

    pub(super) async fn promote(
        &self,
        by: Credentials,
        request: v1::PromoteJobRequest,
    ) -> Result<v1::PromoteJobResponse, Status> {
        check_request(&request).map_err(Status::invalid_argument)?;
        let (action, service) = (action(Role::Admin, "promote", &request.name), self.clone());
        self.access.admit(&by, &action)?;
        let site = self.site().await?;
        if request.dry_run {
            return Ok(site.promote(&request, &self.drivers).await);
        }
        let work = |_| {
            to_its_end(async move {
                let promotion = site.promote(&request, &service.drivers);
                let answer = service.context.deposed.run_until_cancelled(promotion).await;
                answer.ok_or_else(|| Status::unavailable("another coordinator leads"))
            })
        };
        self.access.carry_out((&by, &action), work, |answer| answer.problems.first().cloned()).await
    }

    /// A new job with the name of another site's job would start empty, and double its rows. Returns a risk
    /// if the bucket cannot be asked.
    pub(super) async fn check_name_is_free(&self, book: &Book) -> Result<Vec<Problem>, Vec<Problem>> {
        let Some(site) = self.site.as_ref().filter(|_| book.revisions.is_empty()) else {
            return Ok(Vec::new());
        };
        match site.holder(&book.name).await {
            Ok(None) => Ok(Vec::new()),
            Ok(Some(claim)) => {
                let cure =
                    format!("take it over with `weir standby promote {}`, or choose another name", book.name);
                Err(whole_job("name", format!("a cluster of site '{}' holds this job: {cure}", claim.site)))
            }
            Err(trouble) => {
                Ok(whole_job("name", format!("its first run waits for the standby bucket: {trouble}")))
            }
        }
    }
}
