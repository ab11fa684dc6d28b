//! Runs a script with the tools of one release and the server of another.
//!
//! The other release, such as etcd 3.5 or an earlier Keelson, does not respond as recorded in every step. So
//! it first runs the script alone. Wherever it agrees with the recording, a mixed pair has to agree too.

use std::path::Path;

use testkit::tools::Tools;

use crate::script::compare::{Step, compare};
use crate::script::{Script, session, tool_differences};

/// The recorded steps of a script with which another release agrees, and their positions.
#[derive(Debug)]
pub struct Agreement(Vec<(usize, Step)>);

impl Agreement {
    /// Runs a script with the tools and the server of the other release.
    pub fn find(script: &Script, tools: &Tools, server: &Path) -> Result<Self, String> {
        let run = session::run(tools, server, &script.text);
        run.recording.map_err(|error| format!("{} fails with its own tools: {error}", server.display()))?;
        Self::between(script.recorded()?, run.steps)
    }

    fn between(recorded: Vec<Step>, of_other: Vec<Step>) -> Result<Self, String> {
        let of_other = in_common(of_other);
        let mut agreed = Vec::from_iter(in_common(recorded).into_iter().enumerate());
        agreed.retain(|(position, step)| of_other.get(*position) == Some(step));

        // Programs that do not work at all would leave nothing to compare.
        if agreed.len() * 3 < of_other.len() {
            return Err(format!("the releases agree in only {} of {} steps", agreed.len(), of_other.len()));
        }
        Ok(Self(agreed))
    }

    /// Runs the script with a mixed pair.
    pub fn check(&self, script: &Script, tools: &Tools, server: &Path) -> Result<(), String> {
        let run = session::run(tools, server, &script.text);
        run.recording?;
        self.compare(run.steps)
    }

    fn compare(&self, of_pair: Vec<Step>) -> Result<(), String> {
        let of_pair = in_common(of_pair);
        let steps = self.0.iter().map(|(position, step)| (step.clone(), of_pair[*position].clone()));
        let (expected, actual): (Vec<_>, Vec<_>) = steps.unzip();

        let report = compare(&expected, &actual, &[]);
        if report.is_empty() {
            Ok(())
        } else {
            Err(format!("the responses differ (- each release alone, + the mixed pair):\n{report}"))
        }
    }
}

fn in_common(mut steps: Vec<Step>) -> Vec<Step> {
    for step in &mut steps {
        step.response = tool_differences::in_common(&step.response);
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(responses: &str) -> Vec<Step> {
        let step = |response: &str| Step { call: "get".into(), tags: [].into(), response: response.into() };
        responses.split(' ').map(step).collect()
    }

    #[test]
    fn mixed_pair_may_differ_only_where_the_releases_do() {
        let agreement = Agreement::between(steps("a b c"), steps("a old c")).unwrap();
        assert_eq!(agreement.compare(steps("a mixed c")), Ok(()));
        assert!(agreement.compare(steps("a b wrong")).unwrap_err().contains("- c\n  + wrong"));
    }

    #[test]
    fn release_that_hardly_agrees_is_refused() {
        assert!(Agreement::between(steps("a b c d"), steps("a x x x")).is_err());
    }
}
