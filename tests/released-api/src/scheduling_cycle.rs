//! The scheduler's effects and their results, under the names that they have in `5fa2c5be`.

use std::time::Instant;

use scheduler::core::{Choice, Consultation, Core, Effect, Grouping, Hearing, Plea, Report, Victims};
use scheduler::writer::Writer;
use scheduling::plugins::default_preemption::{Room, best};

use crate::any;

async fn carry_out(core: &mut Core, writer: &Writer, now: Instant) -> Option<Report> {
    let _: bool = core.heeds_groups();
    match core.step(now)? {
        Effect::Tell(selection) => {
            let why: String = writer.tell(&selection).await.err()?;
            return core.not_told(&selection, &why, now);
        }
        Effect::Plead(plea) => {
            let Plea { rooms, .. } = &plea;
            let Room { node: _node, victims: _victims, .. } = &*best(rooms)?;
            let victims: Victims = writer.extenders.plead(&plea).await.ok()?;
            return core.pleaded(plea, Ok(victims), now);
        }
        Effect::Consult(asked) => {
            let choice: Choice = writer.extenders.choose(&asked).await;
            let _: Option<Effect> = core.chosen(asked, choice, now);
        }
        Effect::Hear(hearing) => {
            let Hearing { questions, pleas, .. } = &hearing;
            let _: (&[Consultation], &[Plea]) = (questions, pleas);
            core.heard(hearing, Vec::new(), Vec::new(), now);
        }
        Effect::Scheduled(group) => core.group_not_told(&group, now),
        Effect::Group(Grouping { group: _, effects: _, refusal: _ }) | Effect::Bind(_) | Effect::Claim(_) => {}
        Effect::Report(report) => return Some(report),
    }
    let _: Room = Room::new(any(), Vec::new(), 0);
    None
}
