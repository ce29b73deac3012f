//! The fences of a job, for its maps. They are read as its rules are: from the settings of each `geofence`,
//! and from the files or topic of its second input, through the projections and filters behind them.

use schemars::JsonSchema;
use serde::Serialize;
use weir_client::rules::converted_records_of;
use weir_expr::{Area, Functions, filter_rows, project_rows};
use weir_graph::geofence::{Fence, GEOFENCE};
use weir_graph::rules::{Book, RULE_INPUT, Version};
use weir_graph::{OperatorKind, SubmittedJob};
use weir_proto::v1;

use super::records::{scan, submitted};
use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing};
use crate::sql::planning;

const FENCES_MAX: usize = if cfg!(test) { 3 } else { 10_000 };
const POINTS_MAX: usize = if cfg!(test) { 16 } else { 200_000 };
/// Most bytes of the records of one operator. The process may be that of the leader.
const RECORD_BYTES_MAX: usize = 16 << 20;

#[derive(Default, Serialize, JsonSchema)]
pub(super) struct Fences {
    /// The version of each fence that counts at the watermark of its operator; by operator and id.
    fences: Vec<Outline>,
    /// Fences that are left out, because an answer has at most 10,000, with 200,000 points.
    omitted_count: usize,
    #[serde(skip)]
    point_count: usize,
}

#[derive(Serialize, JsonSchema)]
struct Outline {
    operator: String,
    id: String,
    version: i64,
    /// As the coordinates of a `MultiPolygon` in GeoJSON: polygons, their rings, and longitude and latitude.
    polygons: Vec<Vec<Vec<[f64; 2]>>>,
    /// As the coordinates of a `MultiLineString`, but a point is a line with one position.
    lines: Vec<Vec<[f64; 2]>>,
    /// How many metres the fence reaches beyond its polygons or lines.
    radius_m: f64,
}

impl Fences {
    /// Adds the fences of an operator. Records that the job refuses are ignored: they are its dead letters.
    fn add(&mut self, operator: &str, mut book: Book<Fence>, records: &[String], time_us: i64) {
        let area_of = |fence: &Fence| Area::around(fence.geometry.as_deref()?, fence.radius_m).ok();
        let is_valid = |fence: &Fence| fence.geometry.is_none() || area_of(fence).is_some();
        for fence in records.iter().filter_map(|text| Fence::parse(text).ok()).filter(is_valid) {
            _ = book.add(fence);
        }
        for span in book.spans().filter(|span| (span.from..span.until).contains(&time_us)) {
            let Some(area) = (self.fences.len() < FENCES_MAX).then_some(span.rule).and_then(area_of) else {
                self.omitted_count += 1;
                continue;
            };
            let outline = Outline {
                operator: operator.to_owned(),
                id: span.rule.id.clone(),
                version: span.rule.version,
                polygons: area.polygons(),
                lines: area.lines(),
                radius_m: span.rule.radius_m,
            };
            let paths = outline.polygons.iter().flatten().chain(&outline.lines);
            let point_count = self.point_count + paths.map(Vec::len).sum::<usize>();
            if point_count > POINTS_MAX {
                self.omitted_count += 1;
                continue;
            }
            self.point_count = point_count;
            self.fences.push(outline);
        }
    }
}

/// The records that an operator gives. SQL makes them of the columns of a table.
async fn records_at(job: &SubmittedJob, uid: &str) -> anyhow::Result<Vec<String>> {
    let mut source = uid;
    let mut steps = Vec::new();
    while let Some(operator) = job.operators.iter().find(|operator| operator.uid == source)
        && let [input] = operator.inputs.as_slice()
        && let Ok(kind @ (OperatorKind::Project(_) | OperatorKind::Filter(_) | OperatorKind::Watermark(_))) =
            OperatorKind::read_planned(&operator.kind, source, &operator.settings)
    {
        steps.push(kind);
        source = input;
    }
    converted_records_of::<Fence>(job, source, RECORD_BYTES_MAX, |rows| {
        steps.iter().rev().try_fold(rows, |rows, step| match step {
            OperatorKind::Project(project) => project_rows(Functions::built_in(), &project.columns, &rows),
            OperatorKind::Filter(filter) => filter_rows(Functions::built_in(), &filter.predicate, &rows),
            _ => Ok(rows),
        })
    })
    .await
}

/// The event time that an operator has reached. The last watermark is beyond every span.
fn time_of(job: &v1::JobDetails, uid: &str) -> i64 {
    let metrics = job.vertices.iter().flat_map(|vertex| &vertex.metrics);
    let operator = metrics.flat_map(|of| &of.operators).find(|of| of.operator == uid);
    operator.map_or(i64::MIN, |of| of.watermark_out_unix_us.min(i64::MAX - 1))
}

pub(super) async fn fences(call: Call, _: Nothing) -> Result<Json<Fences>> {
    let (job, details) = tokio::try_join!(submitted(&call), call.job())?;
    let mut fences = Fences::default();
    for operator in job.operators.iter().filter(|operator| operator.kind == GEOFENCE) {
        let kind = OperatorKind::read_planned(GEOFENCE, &operator.uid, &operator.settings);
        let OperatorKind::Geofence(geofence) = kind.map_err(ApiError::internal)? else { continue };
        let records = match operator.inputs.get(RULE_INPUT) {
            None => Vec::new(),
            Some(input) => scan(&call, records_at(&job, input))
                .await?
                .ok_or_else(|| ApiError::unavailable("the fences were not read within ten seconds"))?,
        };
        let (uid, time_us) = (operator.uid.clone(), time_of(&details, &operator.uid));
        fences = planning(call.gateway(), move |_| {
            fences.add(&uid, geofence.book(), &records, time_us);
            fences
        })
        .await?;
    }
    Ok(Json(fences))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRIANGLE: &str = r#""geometry": "POLYGON ((0 0, 4 0, 0 4, 0 0))""#;
    const RING: &str = r#""geometry": "POLYGON ((0 0, 9 0, 9 9, 0 9, 0 0), (1 1, 2 1, 2 2, 1 2, 1 1))""#;

    fn read(fields: &[String], time_us: i64) -> Fences {
        let records: Vec<String> = fields.iter().map(|fields| format!("{{{fields}}}")).collect();
        let mut fences = Fences::default();
        fences.add("visits", Book::default(), &records, time_us);
        fences
    }

    fn names(fences: &Fences) -> String {
        let names = fences.fences.iter().map(|fence| format!("{}{} ", fence.id, fence.version));
        format!("{}and {} more", names.collect::<String>(), fences.omitted_count)
    }

    #[test]
    fn shows_the_accepted_versions_that_count_at_the_watermark() {
        let records = [
            format!(r#""id": "a", {TRIANGLE}"#),
            r#""id": "a", "version": 2, "geometry": "POLYGON ((0 0, 1 1))""#.to_owned(),
            format!(r#""id": "a", "version": 3, "valid_from": "1970-01-01T00:00:01Z", {RING}"#),
            format!(r#""id": "b", {TRIANGLE}"#),
            r#""id": "b", "version": 2, "deleted": true"#.to_owned(),
            "no fence".to_owned(),
        ];
        let (before, after) = (read(&records, i64::MIN), read(&records, 1_000_000));
        assert_eq!([names(&before), names(&after)], ["a1 and 0 more", "a3 and 0 more"]);
        assert_eq!(before.fences[0].polygons, [[[[0.0, 0.0], [4.0, 0.0], [0.0, 4.0], [0.0, 0.0]]]]);
        assert_eq!(after.fences[0].polygons[0][1][..2], [[1.0, 1.0], [2.0, 1.0]]);
    }

    #[test]
    fn points_and_lines_have_their_radius() {
        let records = [
            r#""id": "a", "geometry": "POINT (11 48)", "radius_m": 150"#,
            r#""id": "b", "geometry": "MULTILINESTRING ((1 2, 3 4), (5 6, 7 8))", "radius_m": 20"#,
            r#""id": "c", "geometry": "POINT (11 48)""#,
        ];
        let fences = read(&records.map(str::to_owned), 0);
        assert_eq!(names(&fences), "a1 b1 and 0 more");
        assert_eq!(fences.fences[0].lines, [[[11.0, 48.0]]]);
        assert_eq!(fences.fences[0].radius_m, 150.0);
        assert_eq!(fences.fences[1].lines, [[[1.0, 2.0], [3.0, 4.0]], [[5.0, 6.0], [7.0, 8.0]]]);
    }

    #[test]
    fn fences_beyond_the_limits_are_counted() {
        let of = |shapes: [&str; 4]| {
            let record = |(id, shape)| format!(r#""id": "{id}", {shape}"#);
            names(&read(&('a'..).zip(shapes).map(record).collect::<Vec<_>>(), 0))
        };
        assert_eq!(of([TRIANGLE; 4]), "a1 b1 c1 and 1 more");
        assert_eq!(of([RING, RING, TRIANGLE, TRIANGLE]), "a1 c1 and 2 more");
    }
}
