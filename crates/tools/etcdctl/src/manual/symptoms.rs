//! Reads the page of symptoms as an index. Each row of its tables describes a situation in a reader's words,
//! and links to the sections that deal with it.

use pulldown_cmark::{Event, Tag, TagEnd};

use super::{Page, parser, resolve};

pub const PATH: &str = "docs/incidents/symptoms.md";

#[derive(Default)]
pub struct Symptom {
    /// The text of the row's first cell.
    pub description: String,
    /// The targets of the row's links, such as `operating/undo` or `operating/backup#restore`.
    pub references: Vec<String>,
}

pub fn symptoms(page: &Page) -> Vec<Symptom> {
    let mut symptoms = Vec::new();
    let mut row: Option<Symptom> = None;
    let mut is_first_cell = false;
    for event in parser(page.markdown) {
        match (event, &mut row) {
            (Event::Start(Tag::TableRow), _) => {
                row = Some(Symptom::default());
                is_first_cell = true;
            }
            (Event::Text(text) | Event::Code(text), Some(row)) if is_first_cell => row.description += &text,
            (Event::End(TagEnd::TableCell), _) => is_first_cell = false,
            (Event::Start(Tag::Link { dest_url, .. }), Some(row)) => {
                row.references.push(resolve(page.path, &dest_url));
            }
            (Event::End(TagEnd::TableRow), _) => symptoms.extend(row.take()),
            _ => {}
        }
    }
    symptoms
}
