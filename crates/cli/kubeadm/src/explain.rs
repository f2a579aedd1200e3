//! `kubeadm explain` shows for each node why a pod can or cannot run there, either now or in a recorded decision.

use std::path::PathBuf;

use clap::Args;
use scheduling::explain::{Explanation, NodeResult, Reason};

#[derive(Debug, Args)]
pub struct PodArgs {
    /// The pod's name
    name: String,
    /// The pod's namespace
    #[arg(long, short, default_value = "default")]
    namespace: String,
    /// Kubeconfig file used to connect to the API server
    #[arg(long, env = "KUBECONFIG", default_value = "/etc/kubernetes/admin.conf")]
    kubeconfig: PathBuf,
    /// KubeSchedulerConfiguration file that the scheduler uses, if any
    #[arg(long)]
    config: Option<PathBuf>,
}

pub fn pod(args: &PodArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let asked = scheduler::explain::explain(&args.kubeconfig, args.config.as_deref(), &args.namespace, &args.name);
    let explained = runtime.block_on(asked)?;
    let head = match &explained.node {
        Some(node) => format!("Pod {} is bound to node {node}. If it were scheduled now:", args.name),
        None => format!("Pod {} is not scheduled.", args.name),
    };
    print!("{}", text(head, &explained.explanation));
    Ok(())
}

#[derive(Debug, Args)]
pub struct DecisionArgs {
    /// Recorded decision file from kube-scheduler's --record-decisions-dir
    file: PathBuf,
    /// KubeSchedulerConfiguration file that the scheduler used when it recorded the decision, if any
    #[arg(long)]
    config: Option<PathBuf>,
}

pub fn decision(args: &DecisionArgs) -> anyhow::Result<()> {
    let (outcome, explanation) = scheduler::explain::replay(&args.file, args.config.as_deref())?;
    print!("{}", text(format!("As recorded, {outcome}"), &explanation));
    Ok(())
}

fn text(head: String, explanation: &Explanation) -> String {
    let mut lines = vec![head];
    let said = |(plugin, why): &Reason| format!("{plugin}: {why}");
    lines.extend(explanation.anywhere.iter().map(|objection| format!("all nodes  {}", said(objection))));
    let widest = explanation.nodes.iter().map(|opinion| opinion.node.len()).max().unwrap_or(0);
    for opinion in &explanation.nodes {
        let (mark, verdict) = match (&opinion.against[..], &opinion.scores[..]) {
            ([], []) => ("-".to_owned(), Vec::new()),
            ([], _) => (opinion.total().to_string(), vec![scores(opinion)]),
            (against, _) => ("no".to_owned(), against.iter().map(said).collect()),
        };
        let all = Vec::from_iter(verdict.into_iter().chain(opinion.remarks.iter().map(said)));
        let why = format!("{mark:<5} {}", all.join("; "));
        lines.push(format!("{:<widest$}  {why}", opinion.node));
    }
    lines.join("\n") + "\n"
}

fn scores(opinion: &NodeResult) -> String {
    let parts: Vec<String> = opinion.scores.iter().map(|(plugin, score)| format!("{plugin} {score}")).collect();
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_line_up() {
        let opinion = |node: &str, against: Vec<Reason>, scores| NodeResult {
            node: node.into(),
            against,
            scores,
            ..NodeResult::default()
        };
        let nodes = vec![
            opinion("a", vec![], vec![("NodeResourcesFit", 60), ("ImageLocality", 7)]),
            opinion("long", vec![("TaintToleration", "node(s) had untolerated taint(s)".into())], vec![]),
            NodeResult { remarks: vec![("nominatedNodeName", "not looked at".into())], ..opinion("b", vec![], vec![]) },
        ];
        let explanation = Explanation { anywhere: vec![], nodes };
        let expected = "web has no node.\n\
                        a     67    NodeResourcesFit 60, ImageLocality 7\n\
                        long  no    TaintToleration: node(s) had untolerated taint(s)\n\
                        b     -     nominatedNodeName: not looked at\n";
        assert_eq!(text("web has no node.".into(), &explanation), expected);
    }
}
