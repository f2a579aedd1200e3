//! Extenders have their say on all members of a group before any is bound. A first trial finds the nodes to show them; the
//! group is tried again with their answers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use scheduling::framework::{Cycle, Rejection};
use scheduling::schedule::{overruled, select};
use scheduling::{Outcome, PodInfo};

use super::{Choice, Consultation, Core};
use crate::queue::Taken;

#[derive(Debug, Default)]
pub struct Hearing {
    /// What is still to be asked.
    pub questions: Vec<Consultation>,
    /// In flight meanwhile.
    pub(super) members: Vec<Taken>,
    /// By the uid of the pod.
    answers: HashMap<Box<str>, (Consultation, Choice)>,
    /// An extender has failed, or a node fits that it was not shown: a refusal is not the last word.
    pub(super) is_in_doubt: bool,
}

impl Hearing {
    /// One choice for each question.
    pub(super) fn answer(&mut self, choices: Vec<Choice>) {
        let answers = self.questions.drain(..).zip(choices);
        self.answers.extend(answers.map(|(asked, choice)| (asked.pod.uid.clone(), (asked, choice))));
    }
}

impl Core {
    /// Never leaves it at candidates: until extenders have answered, they are taken to agree.
    pub(super) fn decide_with(&mut self, hearing: &mut Hearing, taken: &Taken) -> Outcome {
        let (pod, answer) = (taken.pod.clone(), hearing.answers.get(&taken.pod.uid));
        // In a large cluster another seed would look at other nodes.
        let (next, seed) = (self.seed.wrapping_add(1), answer.map_or(self.seed, |(asked, _)| asked.seed));
        self.seed = seed;
        let outcome = self.decide(&pod, self.is_shared(&pod));
        self.seed = next;
        let Outcome::Candidates(fitting) = outcome else { return outcome };
        let Some((asked, choice)) = answer else {
            let (candidates, scores): (Vec<_>, Vec<_>) = fitting.into_iter().unzip();
            let best = select(&candidates, &scores, seed).clone();
            let (taken, started, clock) = (taken.clone(), Instant::now(), self.snapshot.clock());
            hearing.questions.push(Consultation { pod, candidates, taken, started, seed, clock });
            return Outcome::Bind(best);
        };
        let is_new = |(node, _): &(Arc<str>, i64)| !asked.candidates.contains(node);
        hearing.is_in_doubt |= matches!(choice, Choice::Failed(_)) || fitting.iter().any(is_new);
        choice.best(fitting, seed).map_or_else(|| self.overruled(&pod, asked, choice), Outcome::Bind)
    }

    pub(super) fn overruled(&self, pod: &PodInfo, asked: &Consultation, choice: &Choice) -> Outcome {
        let refused = |node: &str| match choice {
            // Nobody is preempted for that.
            Choice::Failed(_) => None,
            Choice::Unfit(reasons) if reasons.contains_key(node) => reasons.get(node).cloned(),
            _ => asked.candidates.contains(&node.into()).then(|| Rejection { reasons: Vec::new(), resolvable: false }),
        };
        let profile = self.profile(pod).expect("only pods with a profile are queued");
        let mut outcome = overruled(profile, Cycle { snapshot: &self.snapshot, pod }, asked.seed, refused);
        if let (Choice::Failed(why), Outcome::Unfit(_, post)) = (choice, &mut outcome) {
            post.message.clone_from(why);
        }
        outcome
    }
}
