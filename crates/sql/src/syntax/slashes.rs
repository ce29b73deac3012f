//! Comments that begin with `//`, which sqlparser has only together with `#`, and comments that end at a
//! carriage return, which it has only for PostgreSQL.

use sqlparser::tokenizer::Location;

/// The text with `--` at the start of each line comment, and a line feed for a lone carriage return that ends
/// one. It has as many characters as before.
pub(super) fn as_dashes(text: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    // The first piece of this statement, and the last one so far.
    let (mut first, mut last) = ("", "");
    while !rest.is_empty() {
        // `SET dir = s3://bucket` needs no quotes.
        let is_in_value = first.eq_ignore_ascii_case("SET")
            && (last == "=" || !out.ends_with(|c: char| c.is_whitespace() || c == '\''));
        let length = if rest.starts_with("--") || rest.starts_with("//") && !is_in_value {
            let length = rest.find(['\n', '\r']).unwrap_or(rest.len());
            let is_lone_return = rest[length..].starts_with('\r') && !rest[length..].starts_with("\r\n");
            out.extend(["--", &rest[2..length], if is_lone_return { "\n" } else { "" }]);
            length + usize::from(is_lone_return)
        } else {
            let piece = &rest[..piece_length(rest).unwrap_or(rest.len())];
            if piece == ";" {
                first = "";
            } else if !piece.starts_with("/*") && !piece.trim().is_empty() {
                (first, last) = (if first.is_empty() { piece } else { first }, piece);
            }
            out += piece;
            piece.len()
        };
        rest = &rest[length..];
    }
    out
}

/// Maps places in `dashed`, the result of [`as_dashes`], to those in `text`, whose lines may be fewer.
pub(super) fn places_in(text: &str, dashed: &str) -> impl Fn(Location) -> Location + use<> {
    let mut at = Location::new(1, 1);
    let mut line_starts = vec![at];
    for (written, read) in text.chars().zip(dashed.chars()) {
        at = if written == '\n' {
            Location::new(at.line + 1, 1)
        } else {
            Location::new(at.line, at.column + 1)
        };
        if read == '\n' {
            line_starts.push(at);
        }
    }
    move |place: Location| {
        let start = (place.line as usize).checked_sub(1).and_then(|index| line_starts.get(index));
        start.map_or(place, |start| Location::new(start.line, start.column + place.column - 1))
    }
}

/// The bytes of the block comment, quotation, word or mark that a text begins with; `None` for all.
fn piece_length(text: &str) -> Option<usize> {
    let is_of_word = |c: char| c.is_alphanumeric() || c == '_';
    match text.as_bytes() {
        [b'/', b'*', ..] => Some(text[2..].find("*/")? + 4),
        [quote @ (b'\'' | b'"' | b'`'), ..] => Some(text[1..].find(char::from(*quote))? + 2),
        bytes @ [b'E' | b'e', b'\'', ..] => {
            let mut at = 2;
            loop {
                at += match bytes.get(at..)? {
                    [b'\\', ..] | [b'\'', b'\'', ..] => 2,
                    [b'\'', ..] => return Some(at + 1),
                    _ => 1,
                };
            }
        }
        _ if text.starts_with(is_of_word) => text.find(|c| !is_of_word(c)),
        _ => text.chars().next().map(char::len_utf8),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn carriage_return_ends_a_comment_and_tokens_keep_their_places() {
        let tokens = crate::syntax::tokenize("-- a\r1 // b\r2 -- c\r\n'--\r'").expect("tokens");
        let words = tokens.iter().filter(|token| crate::syntax::script::is_significant(token));
        let found =
            words.map(|word| format!("{} {}:{}", word.token, word.span.start.line, word.span.start.column));
        assert_eq!(Vec::from_iter(found), ["1 1:6", "2 1:13", "'--\r' 2:1"]);
    }

    #[test]
    fn slashes_begin_a_comment_outside_of_quotes_comments_and_bare_values() {
        // Each § is a pair of slashes that begins one.
        for text in [
            "§ it's; é\nSELECT 4/2§x // y",
            "SELECT 'a''//', `//`, \"//\", E'\\'//''\\'//', DATE'\\' § z",
            "/* ' // */ -- ' //\n§",
            "/**/ SET a=file:///b//c § d\n;§\nset a = //b; SET 'a' = 'b'§",
            "SELECT 'open //",
            "SELECT E'open //\\",
        ] {
            assert_eq!(as_dashes(&text.replace('§', "//")), text.replace('§', "--"));
        }
    }
}
