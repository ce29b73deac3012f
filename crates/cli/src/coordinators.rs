//! `weir coordinators`: who they are, who leads, and how far each has followed.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use tonic::Code;
use weir_client::connection::{Authorized, authorized};
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::leader;
use weir_proto::v1::coordinator_service_client::CoordinatorServiceClient;
use weir_proto::v1::{
    CoordinatorDetails, CoordinatorsDetails, GetCoordinatorsRequest, RemoveCoordinatorRequest,
};

use crate::arguments::CoordinatorsOptions;
use crate::output::line;
use crate::table::{Align, Table};
use crate::{client, network};

type Client = CoordinatorServiceClient<Authorized>;

/// How long a coordinator may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the leader is asked to remove itself, which first lets another one lead.
const REMOVALS_MAX: u32 = 20;
/// Pause between two tries.
const PAUSE: Duration = Duration::from_millis(250);

/// The number that `--id` gave: a coordinator that has joined again has a greater one in the log.
fn number(id: u64) -> u64 {
    id % 1000
}

/// Runs the command.
pub async fn run(options: &CoordinatorsOptions) -> anyhow::Result<()> {
    let addresses = leader::addresses(&options.target.coordinator);
    let Some(removed) = options.remove else {
        line(&report(&find(&addresses).await?.1));
        return Ok(());
    };
    for _ in 0..REMOVALS_MAX {
        let (coordinator, details) = find(&addresses).await?;
        if remove(coordinator, &details, removed).await? {
            return Ok(());
        }
        SystemClock::default().sleep(PAUSE).await;
    }
    bail!("no coordinator leads that could remove {removed}")
}

/// The leader of these coordinators, and what it knows. Only the leader knows how far the others are. Without
/// one, any coordinator says what it knows.
async fn find(addresses: &[String]) -> anyhow::Result<(Client, CoordinatorsDetails)> {
    let (network, clock) = (network::of_process().await?, SystemClock::default());
    let leader = leader::find_leader(addresses, &network, &clock).await.ok();
    let mut last = anyhow!("expected an address, host:port");
    for address in leader.iter().chain(addresses) {
        match ask(address).await {
            Ok(answer) => return Ok(answer),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// What a coordinator knows of its cluster.
async fn ask(address: &str) -> anyhow::Result<(Client, CoordinatorsDetails)> {
    let mut coordinator = CoordinatorServiceClient::new(authorized(client::channel(address).await?));
    let mut request = tonic::Request::new(GetCoordinatorsRequest {});
    // One that is frozen takes connections, and never answers.
    request.set_timeout(ANSWER_TIMEOUT);
    let details = coordinator.get_coordinators(request).await.map_err(|status| client::refused(&status))?;
    Ok((coordinator, details.into_inner()))
}

/// Removes a coordinator; `false` if nobody leads at the moment. A leader that is to be removed first lets
/// another one lead.
async fn remove(mut leader: Client, details: &CoordinatorsDetails, removed: u64) -> anyhow::Result<bool> {
    if !details.is_leading {
        return Ok(false);
    }
    let with_number = |one: &&CoordinatorDetails| one.id == removed || number(one.id) == removed;
    let found = details.coordinators.iter().find(with_number);
    let id = found.with_context(|| format!("there is no coordinator {removed}"))?.id;
    let answer = leader.remove_coordinator(RemoveCoordinatorRequest { id }).await;
    if answer.as_ref().is_err_and(|status| status.code() == Code::Unavailable) {
        return Ok(false);
    }
    answer.map_err(|status| client::refused(&status))?;
    line(&format!("Removed coordinator {removed}."));
    Ok(true)
}

fn report(details: &CoordinatorsDetails) -> String {
    let mut table = Table::new(&[
        ("ID", Align::Right),
        ("ADDRESS", Align::Left),
        ("ROLE", Align::Left),
        ("LAG", Align::Right),
        ("STATE", Align::Left),
    ]);
    for one in &details.coordinators {
        let role = match one {
            _ if one.id == details.leader_id => "leader",
            _ if one.is_voter => "follower",
            _ => "joining",
        };
        let (lag, state) = match details.is_leading {
            true => {
                let lag = details.last_index.saturating_sub(one.matched_index).to_string();
                (lag, if one.is_active { "up" } else { "silent" })
            }
            false => ("?".to_owned(), "?"),
        };
        let (id, address) = (number(one.id).to_string(), one.address.clone());
        table.row(vec![id, address, role.to_owned(), lag, state.to_owned()]);
    }
    let leader = if details.leader_id == 0 { "; nobody leads" } else { "" };
    format!(
        "{}\nTerm {}{leader}, log up to {}, applied up to {}",
        table.text().trim_end(),
        details.term,
        details.last_index,
        details.applied_index
    )
}
