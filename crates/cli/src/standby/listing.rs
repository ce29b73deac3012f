//! Copies and promotions as text (pure).

use weir_proto::v1::{self, PromotionEffect};

use crate::output::{bytes, duration_ms};
use crate::table::Align::{Left, Right};
use crate::table::Table;

pub(super) fn status(status: &v1::StandbyStatus) -> String {
    let figures = ["REVISION", "CHECKPOINT", "STATE", "AGE", "BEHIND"].map(|name| (name, Right));
    let mut table =
        Table::new(&[&[("NAMED JOB", Left), ("SITE", Left)], &figures[..], &[("REMARK", Left)]].concat());
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    for copy in &status.copies {
        let of_state = |text: String| or_dash((copy.checkpoint_id > 0).then_some(text));
        let remark = match copy.failure.lines().next() {
            Some(failure) => failure,
            None if copy.revision == 0 => "no copy yet",
            None if copy.age_ms == 0 => "not running",
            None => "",
        };
        table.row(vec![
            copy.name.clone(),
            copy.site.clone(),
            or_dash((copy.revision > 0).then(|| copy.revision.to_string())),
            of_state(copy.checkpoint_id.to_string()),
            of_state(bytes(copy.state_size_bytes)),
            of_state(or_dash((copy.age_ms > 0).then(|| duration_ms(copy.age_ms)))),
            or_dash(copy.behind_count.map(|count| count.to_string())),
            remark.to_owned(),
        ]);
    }
    format!("This is site '{}', with the standby bucket {}.\n{}", status.site, status.bucket, table.text())
}

pub(super) fn promotion(name: &str, answer: &v1::PromoteJobResponse) -> String {
    if answer.was_here {
        return format!("'{name}' is at this site already.");
    }
    let mut text = format!("'{name}'");
    let mut lines = Vec::new();
    if let Some(copy) = &answer.copy {
        text += &format!(", revision {}, from site '{}'", copy.revision, copy.site);
        let from = format!("checkpoint {} ({})", copy.checkpoint_id, bytes(copy.state_size_bytes));
        lines.push((
            "State",
            match (copy.checkpoint_id, copy.age_ms) {
                (0, _) => "none".to_owned(),
                (_, 0) => format!("{from}, at which the job has stopped"),
                (_, age_ms) => format!("{from}; replays what was read in the {} since", duration_ms(age_ms)),
            },
        ));
    }
    if !answer.phase.is_empty() {
        let fate =
            if answer.phase == "starting" { "runs".to_owned() } else { format!("stays {}", answer.phase) };
        lines.push(("Here", format!("{fate}, with checkpoints in {}", answer.checkpoint_dir)));
    }
    lines.extend(answer.changes.iter().map(|change| ("Replaces", change.clone())));
    for outlook in &answer.outlooks {
        let title = match outlook.effect() {
            PromotionEffect::Exact => "Exact",
            PromotionEffect::Repeats => "Repeats",
            PromotionEffect::MayLack => "May lack",
            PromotionEffect::Unspecified => "Unknown",
        };
        let fence = if outlook.is_unfenced { ", not fenced" } else { "" };
        lines.push((title, format!("{} ({}{fence}): {}", outlook.operator, outlook.kind, outlook.text)));
    }
    lines.extend(answer.warnings.iter().map(|warning| ("Risk", warning.clone())));
    lines.extend(answer.problems.iter().map(|problem| ("Refused", problem.clone())));
    lines.iter().fold(text, |text, (title, line)| format!("{text}\n  {title:10}{line}"))
}
