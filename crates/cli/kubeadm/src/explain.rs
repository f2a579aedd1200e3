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

pub fn explain_pod(args: &PodArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let request = scheduler::explain::explain(&args.kubeconfig, args.config.as_deref(), &args.namespace, &args.name);
    let explained = runtime.block_on(request)?;
    let head = match &explained.node {
        Some(node) => format!("Pod {} is bound to node {node}. If it were scheduled now:", args.name),
        None => format!("Pod {} is not scheduled.", args.name),
    };
    print!("{}", format_explanation(head, &explained.explanation));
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

pub fn explain_decision(args: &DecisionArgs) -> anyhow::Result<()> {
    let (outcome, explanation) = scheduler::explain::replay(&args.file, args.config.as_deref())?;
    print!("{}", format_explanation(format!("As recorded, {outcome}"), &explanation));
    Ok(())
}

fn format_explanation(head: String, explanation: &Explanation) -> String {
    let mut lines = vec![head];
    let describe = |(plugin, why): &Reason| format!("{plugin}: {why}");
    lines.extend(explanation.anywhere.iter().map(|reason| format!("all nodes  {}", describe(reason))));
    let widest = explanation.nodes.iter().map(|result| result.node.len()).max().unwrap_or(0);
    for result in &explanation.nodes {
        let (mark, verdict) = match (&result.against[..], &result.scores[..]) {
            ([], []) => ("-".to_owned(), Vec::new()),
            ([], _) => (result.total().to_string(), vec![scores(result)]),
            (against, _) => ("no".to_owned(), against.iter().map(describe).collect()),
        };
        let all = Vec::from_iter(verdict.into_iter().chain(result.remarks.iter().map(describe)));
        let why = format!("{mark:<5} {}", all.join("; "));
        lines.push(format!("{:<widest$}  {why}", result.node));
    }
    lines.join("\n") + "\n"
}

fn scores(result: &NodeResult) -> String {
    let parts: Vec<String> = result.scores.iter().map(|(plugin, score)| format!("{plugin} {score}")).collect();
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_line_up() {
        let result = |node: &str, against: Vec<Reason>, scores| NodeResult {
            node: node.into(),
            against,
            scores,
            ..NodeResult::default()
        };
        let nodes = vec![
            result("a", vec![], vec![("NodeResourcesFit", 60), ("ImageLocality", 7)]),
            result("long", vec![("TaintToleration", "node(s) had untolerated taint(s)".into())], vec![]),
            NodeResult { remarks: vec![("nominatedNodeName", "not looked at".into())], ..result("b", vec![], vec![]) },
        ];
        let explanation = Explanation { anywhere: vec![], nodes };
        let expected = "web has no node.\n\
                        a     67    NodeResourcesFit 60, ImageLocality 7\n\
                        long  no    TaintToleration: node(s) had untolerated taint(s)\n\
                        b     -     nominatedNodeName: not looked at\n";
        assert_eq!(format_explanation("web has no node.".into(), &explanation), expected);
    }
}
