use super::*;
use crate::manual::PAGES;

#[test]
fn docs_search_prefers_headings_and_ignores_hidden_blocks() {
    let markdown = "# TLS\n\nYou can rotate a certificate.\n\n## Rotating certificates\n\nCopy them.\n\n\
                    ## 更換憑證\n\n<!-- test\nrotate hidden\n-->\n";
    let pages = [Page { group: "", title: "", path: "docs/a.md", markdown }];
    let index = Index::new(&pages);
    let headings = |query| Vec::from_iter(index.search(query).iter().map(|it| it.section.heading.clone()));

    assert_eq!(headings("How do I rotate my certificates?"), ["Rotating certificates", "TLS"]);
    assert_eq!(headings("SSL")[0], "TLS");
    assert_eq!(headings("如何更換憑證"), ["更換憑證"]);
    for query in ["hidden", "otate", "", "?"] {
        assert!(headings(query).is_empty(), "{query}");
    }
}

#[test]
fn docs_search_follows_the_symptoms_and_prefers_guides_to_the_reference() {
    let page = |path, markdown| Page { group: "", title: "", path, markdown };
    let table = "# Symptoms\n\n| a | b |\n|---|---|\n| It smokes. | [Cool it](../operating/a.md#fans). |\n";
    let pages = [
        page("docs/reference/a.md", "# Cooling\n\n## Fans\n"),
        page("docs/operating/a.md", "# Cooling\n\n## Fans\n"),
        page(symptoms::PATH, table),
    ];
    let index = Index::new(&pages);
    let references =
        |query| Vec::from_iter(index.search(query).iter().map(|it| it.page.reference(&it.section)));

    assert_eq!(references("smoke"), ["operating/a#fans", "incidents/symptoms"]);
    assert_eq!(references("fan")[..2], ["operating/a#fans", "reference/a#fans"]);
}

#[test]
fn docs_search_prefers_the_section_that_explains_a_quoted_message() {
    let page = |path, markdown| Page { group: "", title: "", path, markdown };
    let table = "# Errors\n\n| a | b |\n|---|---|\n| `fan: blade … is not balanced` | Stop it. |\n";
    let pages = [
        page("docs/operating/a.md", "# Fans\n\nKeep each blade balanced.\n"),
        page("docs/reference/a.md", table),
    ];
    let index = Index::new(&pages);
    let first = |query| index.search(query)[0].page.topic();

    assert_eq!(first("Error: fan: blade 7 is not balanced"), "reference/a");
    assert_eq!(first("fan blade"), "reference/a");
    assert_eq!(first("balance a blade of the fan"), "operating/a");
}

/// A link through a former anchor would work for a reader, but not for the search.
#[test]
fn docs_search_knows_the_section_of_every_symptom() {
    let index = Index::new(PAGES);
    let known: BTreeSet<String> = index.entries.iter().map(|it| it.page.reference(&it.section)).collect();
    let symptoms = symptoms(crate::manual::page(symptoms::PATH).unwrap());
    assert!(symptoms.len() > 20);
    for reference in symptoms.iter().flat_map(|symptom| &symptom.references) {
        assert!(known.contains(reference), "{reference}");
    }
}

#[test]
fn docs_search_has_a_right_page_among_the_first_three_results() {
    let index = Index::new(PAGES);
    let mut misses = Vec::new();
    for line in
        include_str!("questions.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let (question, right_pages) = line.split_once(" | ").unwrap();
        let found: Vec<&str> = index.search(question).iter().take(3).map(|it| it.page.topic()).collect();
        if !right_pages.split(' ').any(|page| found.contains(&page)) {
            misses.push(format!("{line}: found {found:?}"));
        }
    }
    assert!(misses.is_empty(), "{}", misses.join("\n"));
}
