//! Reads the points of shapes from WKT or GeoJSON (pure). It does not know what makes them valid.

use serde_json::Value;
use wkt::Wkt;
use wkt::types::{Coord, LineString, Polygon};

use super::Point;

const TEXT_BYTES_MAX: usize = 4 << 20;

/// The types of GeoJSON, each with the form of its coordinates. WKT has the same names.
const TYPES: [(&str, &str); 6] = [
    ("Polygon", "[[[lon, lat], ...]]"),
    ("MultiPolygon", "[[[[lon, lat], ...]]]"),
    ("Point", "[lon, lat]"),
    ("MultiPoint", "[[lon, lat], ...]"),
    ("LineString", "[[lon, lat], ...]"),
    ("MultiLineString", "[[[lon, lat], ...]]"),
];

/// The outer ring, then the holes.
pub(super) type Rings = Vec<Vec<Point>>;

pub(super) enum Shape {
    Polygons(Vec<Rings>),
    /// A point is a line with one point.
    Lines(Vec<Vec<Point>>),
}

/// The shape of a text.
pub(super) fn shape(text: &str) -> Result<Shape, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("the shape has {} bytes; at most {TEXT_BYTES_MAX}", text.len()));
    }
    let text = text.trim();
    if text.starts_with('{') { of_geojson(text) } else { of_wkt(text) }
}

fn of_wkt(text: &str) -> Result<Shape, String> {
    // PostGIS writes this before longitudes and latitudes.
    let text = text.strip_prefix("SRID=4326;").unwrap_or(text);
    let expected = || {
        let start: String = text.chars().take(24).collect();
        format!(
            "expected a POLYGON, POINT or LINESTRING, or its MULTI form, as WKT or GeoJSON, found '{start}'"
        )
    };
    // The parser would follow collections to any depth.
    let starts_with =
        |word: &str| text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    let (name, _) = TYPES.iter().find(|(name, _)| starts_with(name)).ok_or_else(expected)?;
    let single = name.trim_start_matches("Multi").to_uppercase();
    let parsed = text.parse::<Wkt<f64>>().map_err(|reason| {
        let form = match single.as_str() {
            "POLYGON" => "((lon lat, lon lat, ...))",
            "POINT" => "(lon lat)",
            _ => "(lon lat, lon lat, ...)",
        };
        format!("the WKT is not like {single} {form}: {}", reason.to_string().to_lowercase())
    })?;
    if has_rest(text) {
        return Err(format!(
            "more text follows the {}; write several as one MULTI{single}",
            single.to_lowercase()
        ));
    }
    let point = |at: &Coord<f64>| [at.x, at.y];
    let dot = |at: &wkt::types::Point<f64>| -> Vec<Point> { at.coord().map(point).into_iter().collect() };
    let line = |line: &LineString<f64>| -> Vec<Point> { line.coords().iter().map(point).collect() };
    let rings = |polygon: &Polygon<f64>| -> Rings { polygon.rings().iter().map(line).collect() };
    Ok(match parsed {
        Wkt::Polygon(one) => Shape::Polygons(vec![rings(&one)]),
        Wkt::MultiPolygon(several) => Shape::Polygons(several.polygons().iter().map(rings).collect()),
        Wkt::Point(one) => Shape::Lines(vec![dot(&one)]),
        Wkt::MultiPoint(several) => Shape::Lines(several.points().iter().map(dot).collect()),
        Wkt::LineString(one) => Shape::Lines(vec![line(&one)]),
        Wkt::MultiLineString(several) => Shape::Lines(several.line_strings().iter().map(line).collect()),
        Wkt::GeometryCollection(_) => return Err(expected()),
    })
}

/// Whether anything follows the parenthesis that closes the first one. The parser ignores it.
fn has_rest(text: &str) -> bool {
    let mut depth = 0;
    let end = text.bytes().position(|byte| {
        depth += i32::from(byte == b'(') - i32::from(byte == b')');
        byte == b')' && depth == 0
    });
    end.is_some_and(|end| end + 1 < text.len())
}

fn of_geojson(text: &str) -> Result<Shape, String> {
    let object: Value =
        serde_json::from_str(text).map_err(|error| format!("the GeoJSON is not JSON: {error}"))?;
    let geometry = if object["type"] == "Feature" { &object["geometry"] } else { &object };
    let found = geometry["type"].as_str().unwrap_or("none");
    let Some((name, form)) = TYPES.iter().find(|(name, _)| *name == found) else {
        let found: String = found.chars().take(24).collect();
        return Err(format!(
            "expected the GeoJSON type Polygon, Point or LineString, or its Multi form, found {found}"
        ));
    };
    // A third number is a height.
    let point = |point: &Value| Some([point[0].as_f64()?, point[1].as_f64()?]);
    let dot = |at: &Value| Some(vec![point(at)?]);
    let line = |line: &Value| each(line, point);
    let rings = |rings: &Value| each(rings, line);
    let coordinates = &geometry["coordinates"];
    let shape = match *name {
        "Polygon" => rings(coordinates).map(|one| Shape::Polygons(vec![one])),
        "MultiPolygon" => each(coordinates, rings).map(Shape::Polygons),
        "Point" => dot(coordinates).map(|one| Shape::Lines(vec![one])),
        "MultiPoint" => each(coordinates, dot).map(Shape::Lines),
        "LineString" => line(coordinates).map(|one| Shape::Lines(vec![one])),
        _ => each(coordinates, line).map(Shape::Lines),
    };
    shape.ok_or_else(|| format!("the GeoJSON needs 'coordinates' like {form}"))
}

fn each<T>(list: &Value, read: impl Fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    list.as_array()?.iter().map(read).collect()
}
