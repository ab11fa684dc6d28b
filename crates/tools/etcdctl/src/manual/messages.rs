//! Finds the messages that a section explains. A table of messages quotes them as code in its first column.

use pulldown_cmark::{Event, Tag, TagEnd};

use super::terms::phrase;
use super::{Page, parser};

/// Returns the messages of each of the page's sections, as [phrases](phrase).
///
/// An ellipsis stands for a part that varies, so the texts around it count separately. Single words are left
/// out, because any question could contain them.
pub fn messages_by_section(page: &Page) -> Vec<Vec<String>> {
    let mut sections: Vec<Vec<String>> = Vec::new();
    let mut is_first_cell = false;
    for event in parser(page.markdown) {
        match (event, sections.last_mut()) {
            (Event::Start(Tag::Heading { .. }), _) => sections.push(Vec::new()),
            (Event::Start(Tag::TableRow), _) => is_first_cell = true,
            (Event::End(TagEnd::TableCell), _) => is_first_cell = false,
            (Event::Code(code), Some(messages)) if is_first_cell => {
                messages.extend(code.split('…').map(phrase).filter(|part| has_several_words(part)));
            }
            _ => {}
        }
    }
    sections
}

/// Whether the query contains the message, or is a part of it. Both are [phrases](phrase).
pub fn is_quoted(message: &str, query: &str) -> bool {
    query.contains(message) || (has_several_words(query) && message.contains(query))
}

fn has_several_words(phrase: &str) -> bool {
    phrase.split_whitespace().count() > 1
}
