//! Prints a value of a spatial type as JSON: the members of GeoJSON, and `srid`. *Pure*.
//!
//! **Source**: MySQL's manual, "Supported Spatial Data Formats". The server keeps four bytes of the SRID, and
//! then well-known binary in little-endian order.

use std::fmt::Write;

/// The types, from the number 1 on.
const TYPES: [&str; 7] =
    ["Point", "LineString", "Polygon", "MultiPoint", "MultiLineString", "MultiPolygon", "GeometryCollection"];
const LITTLE_ENDIAN: u8 = 1;
/// How deep collections may be nested, which bounds the stack.
const DEPTH_MAX: usize = 100;

/// Whether the catalog's name of a type is that of a spatial one.
pub fn is_spatial(type_name: &str) -> bool {
    let mut names = TYPES.iter().chain(&["geometry", "geomcollection"]);
    names.any(|name| name.eq_ignore_ascii_case(type_name))
}

/// `None` if the bytes are no geometry.
pub fn print(bytes: &[u8]) -> Option<String> {
    let mut printer = Printer { rest: bytes, json: "{".to_owned() };
    let srid = u32::from_le_bytes(printer.take()?);
    printer.members(0)?;
    write!(printer.json, r#","srid":{srid}}}"#).ok()?;
    printer.rest.is_empty().then_some(printer.json)
}

struct Printer<'a> {
    rest: &'a [u8],
    json: String,
}

impl Printer<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(*taken)
    }

    /// Reads the header of a geometry.
    fn type_name(&mut self) -> Option<&'static str> {
        self.take::<1>().filter(|order| *order == [LITTLE_ENDIAN])?;
        let number = u32::from_le_bytes(self.take()?);
        TYPES.get(number.checked_sub(1)? as usize).copied()
    }

    /// Prints a geometry without its braces.
    fn members(&mut self, depth: usize) -> Option<()> {
        let type_name = self.type_name().filter(|_| depth <= DEPTH_MAX)?;
        if type_name == "GeometryCollection" {
            self.json.push_str(r#""geometries":"#);
            self.list(|printer| {
                printer.json.push('{');
                printer.members(depth + 1)?;
                printer.json.push('}');
                Some(())
            })?;
        } else {
            self.json.push_str(r#""coordinates":"#);
            self.coordinates(type_name)?;
        }
        write!(self.json, r#","type":"{type_name}""#).ok()
    }

    fn coordinates(&mut self, type_name: &str) -> Option<()> {
        match type_name {
            "Point" => self.point(),
            "LineString" => self.list(Self::point),
            "Polygon" => self.list(|printer| printer.list(Self::point)),
            _ => {
                let part_type = type_name.strip_prefix("Multi")?;
                self.list(|printer| {
                    printer.type_name().filter(|name| *name == part_type)?;
                    printer.coordinates(part_type)
                })
            }
        }
    }

    fn point(&mut self) -> Option<()> {
        let x = self.number()?;
        let y = self.number()?;
        write!(self.json, "[{x},{y}]").ok()
    }

    fn number(&mut self) -> Option<f64> {
        self.take().map(f64::from_le_bytes).filter(|number| number.is_finite())
    }

    /// Reads a count, and prints so many items as an array.
    fn list(&mut self, mut item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        let count = u32::from_le_bytes(self.take()?);
        self.json.push('[');
        for index in 0..count {
            self.json.extend((index > 0).then_some(','));
            item(self)?;
        }
        self.json.push(']');
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn geometry(number: u32, body: &[u8]) -> Vec<u8> {
        [&[LITTLE_ENDIAN][..], &number.to_le_bytes(), body].concat()
    }

    fn counted(items: &[&[u8]]) -> Vec<u8> {
        [&(items.len() as u32).to_le_bytes()[..], &items.concat()].concat()
    }

    #[test]
    fn nested_geometries_are_printed_and_cut_ones_are_not() {
        let position = [13.5f64.to_le_bytes(), (-52f64).to_le_bytes()].concat();
        let point = geometry(1, &position);
        let polygon = geometry(3, &counted(&[&counted(&[&position, &position])]));
        let polygons = geometry(6, &counted(&[&polygon]));
        let collection = geometry(7, &counted(&[&point, &polygons]));
        let stored = [&4326u32.to_le_bytes()[..], &collection].concat();
        let expected = concat!(
            r#"{"geometries":[{"coordinates":[13.5,-52],"type":"Point"},"#,
            r#"{"coordinates":[[[[13.5,-52],[13.5,-52]]]],"type":"MultiPolygon"}],"#,
            r#""type":"GeometryCollection","srid":4326}"#
        );
        assert_eq!(print(&stored).as_deref(), Some(expected));
        assert!((0..stored.len()).all(|length| print(&stored[..length]).is_none()));
    }
}
