//! Turns a text into the terms that the search compares: the stems of its meaningful words.

use std::collections::BTreeSet;
use std::sync::LazyLock;

/// Words that say nothing about the subject of a question.
static STOP_WORDS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let words = "a about after again ago all also am an and any anybody anyone anything are as at be \
        because been before being but by can could d did do does doing don doesn didn during \
        each even ever for from get gets getting got had has have having he help here how i if \
        in into is isn it its just let like ll m make may me might much must my need needs now \
        of on only or our ours please re really s she should so some somebody someone something \
        still such t than that the their them then there these they this those to too us ve very \
        want wants was way we were what when where whether which while why will with without won \
        would yet you your";
    words.split_whitespace().collect()
});

/// Pairs of words that people also write as one word.
const COMPOUNDS: [(&str, &str); 6] =
    [("back", "up"), ("log", "in"), ("roll", "back"), ("set", "up"), ("time", "out"), ("fail", "over")];

/// Each line has everyday words, and after the colon the words that the manual uses for them.
const SYNONYMS: &str = "\
    server node machine host box instance vm: member machine
    dead die died crash broke broken kill burn destroy: lost gone fail
    gone lose losing lost loss miss vanish disappear wipe: lost gone missing
    forgot forget forgotten remember: lost reset
    reboot bounce patch maintenance: restart reboot
    cert ssl: certificate tls
    https encrypt secure: tls encrypt
    drive ssd volume storage: disk volume
    config configuration setting: key configuration setting
    data entry record value: key data
    remove erase drop purge nuke: delete remove
    accident accidental accidentally oops wrong: mistake
    revert recover undelete rollback: undo restore rollback
    snapshot dump: backup
    cron nightly daily hourly periodic regularly automatically: schedule
    s3 bucket cloud offsite: archive
    laggy sluggish lag: slow latency
    hammer flood overload busy spam noisy: load
    corrupt corruption: damaged corrupt
    disagree mismatch diverge different: differ inconsistency
    majority: quorum
    account credential login: user password login
    permission privilege restrict access acl: permission role
    app application team tenant service: application client
    update newer: upgrade
    version: release version
    switch move convert: migrate move
    downgrade: rollback
    grow expand scale extra fourth: add
    shrink retire decommission: remove
    swap: replace
    ip hostname: address
    renew: rotate renew
    dashboard graph chart: metric dashboard console
    ui gui browser: console
    notify notification warn paged: alert
    ram oom: memory
    limit cap: quota limit
    mutex: lock
    subscribe: watch
    big huge large size: size large full
    k8s helm: kubernetes helm
    container: docker container
    postgres postgresql: patroni
    verify check: check test verify
    ok okay fine healthy health: healthy health doctor
    master primary: leader primary";

/// Returns the terms of a text in their order. Chinese has no spaces, so each pair of characters is a term.
pub fn terms(text: &str) -> Vec<String> {
    let text = text.to_lowercase();
    let mut terms = Vec::new();
    let words = text.split(|it: char| !it.is_ascii_alphanumeric());
    let mut words = words.filter(|word| !word.is_empty()).peekable();
    while let Some(word) = words.next() {
        let begins_here =
            |(first, second): &&(&str, &str)| words.peek() == Some(second) && stem(first) == stem(word);
        if let Some((first, second)) = COMPOUNDS.iter().find(begins_here) {
            words.next();
            terms.push(stem(&format!("{first}{second}")));
        } else if !STOP_WORDS.contains(word) {
            terms.push(stem(word));
        }
    }

    for run in text.split(|it: char| it.is_ascii() || !it.is_alphanumeric()) {
        let characters: Vec<char> = run.chars().collect();
        terms.extend(characters.windows(characters.len().clamp(1, 2)).map(String::from_iter));
    }
    terms
}

/// Returns the words of a text in lower case, without punctuation, and with a space around each. One phrase
/// therefore contains another only if whole words match.
pub fn phrase(text: &str) -> String {
    let text = text.to_lowercase();
    let words = text.split(|it: char| !it.is_alphanumeric()).filter(|word| !word.is_empty());
    format!(" {} ", Vec::from_iter(words).join(" "))
}

/// Returns the terms that the manual may use instead of this one.
pub fn synonyms(term: &str) -> Vec<String> {
    let rules = SYNONYMS.lines().filter_map(|line| line.split_once(':'));
    let matching = rules.filter(|(everyday, _)| everyday.split_whitespace().any(|word| stem(word) == term));
    matching.flat_map(|(_, used)| terms(used)).collect()
}

/// Removes a common English ending, so that "rotate", "rotating" and "rotation" have the same stem.
fn stem(word: &str) -> String {
    const STEM_MIN: usize = 3;
    const ENDINGS: [&str; 10] = ["ings", "ions", "ing", "ion", "ies", "ied", "es", "ed", "e", "s"];

    let mut stems = ENDINGS.into_iter().filter_map(|ending| word.strip_suffix(ending));
    let mut stem = stems.find(|stem| stem.len() >= STEM_MIN).unwrap_or(word).to_owned();

    // A final "y" disappears in "copies", but not in "copying".
    if stem.len() > STEM_MIN && stem.ends_with('y') {
        stem.pop();
    }

    // An ending can double the last consonant, as in "stopped".
    if let [_, _, .., before_last, last] = stem.as_bytes()
        && before_last == last
        && last.is_ascii_alphabetic()
        && *last != b'l'
    {
        stem.pop();
    }
    stem
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docs_terms_are_equal_for_the_forms_of_a_word() {
        for forms in [
            ["rotate", "Rotating", "rotation"],
            ["stop", "stopped", "stops"],
            ["copy", "copies", "copying"],
            ["backups", "back up", "backed up"],
            ["address", "addresses", "the address"],
        ] {
            assert!(forms.iter().all(|form| terms(form) == terms(forms[0])), "{:?}", forms.map(terms));
        }
        assert_ne!(terms("add"), terms("address"));
        assert_eq!(terms("更換憑證"), ["更換", "換憑", "憑證"]);
    }
}
