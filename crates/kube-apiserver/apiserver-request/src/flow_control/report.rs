//! Reports on the priority levels: seat metrics, and `/debug/api_priority_and_fairness/`.

use std::fmt::Write as _;
use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::FlowController;
use super::seats::LevelUsage;

type Gauge = (&'static str, &'static str, fn(&LevelUsage) -> usize);

const GAUGES: [Gauge; 3] = [
    ("apiserver_flowcontrol_nominal_limit_seats", "Nominal number of seats of each priority level.", |load| {
        load.nominal
    }),
    ("apiserver_flowcontrol_lower_limit_seats", "Number of seats that each priority level never lends.", |load| {
        load.lower
    }),
    ("apiserver_flowcontrol_upper_limit_seats", "Maximum seats of each priority level, with borrowing.", |load| {
        load.upper
    }),
];

/// Collects the seat limits at each scrape, so that a deleted level leaves no series behind.
#[derive(Debug)]
pub struct SeatLimits(pub Weak<FlowController>);

impl Collector for SeatLimits {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let Some(flow) = self.0.upgrade() else { return Ok(()) };
        let loads = flow.seats.lock().level_usages();
        for (name, help, seats) in GAUGES {
            let mut gauges = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for load in &loads {
                let seats = i64::try_from(seats(load)).unwrap_or(i64::MAX);
                gauges.encode_family(&[("priority_level", &*load.name)])?.encode_gauge(&seats)?;
            }
        }
        Ok(())
    }
}

impl FlowController {
    /// Renders `dump_priority_levels` or `dump_queues`, with one line of comma-separated columns per level or queue.
    pub fn dump(&self, what: &str) -> Option<String> {
        let (head, lines): (_, fn(&mut String, &LevelUsage) -> std::fmt::Result) = match what {
            "dump_priority_levels" => {
                ("PriorityLevelName, ActiveQueues, IsIdle, IsQuiescing, WaitingRequests, SeatsInUse\n", write_level_row)
            }
            "dump_queues" => ("PriorityLevelName, Index, PendingRequests\n", write_queue_rows),
            _ => return None,
        };
        let (mut text, loads) = (head.to_owned(), self.seats.lock().level_usages());
        loads.iter().try_for_each(|load| lines(&mut text, load)).expect("a string takes everything");
        Some(text)
    }
}

fn write_level_row(
    text: &mut String,
    LevelUsage { name, used, is_quiescing, queues, .. }: &LevelUsage,
) -> std::fmt::Result {
    let (active, waiting) = (queues.iter().filter(|waiting| **waiting > 0).count(), queues.iter().sum::<usize>());
    writeln!(text, "{name}, {active}, {}, {is_quiescing}, {waiting}, {used}", waiting + used == 0)
}

fn write_queue_rows(text: &mut String, LevelUsage { name, queues, .. }: &LevelUsage) -> std::fmt::Result {
    queues.iter().enumerate().try_for_each(|(index, waiting)| writeln!(text, "{name}, {index}, {waiting}"))
}
