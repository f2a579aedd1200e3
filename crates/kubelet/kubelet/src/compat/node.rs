//! Former `kubelet::node` paths.

pub mod capacity {
    pub use kubelet_node::capacity::{architecture, machine, system_info};
}

pub mod certificates {
    use std::sync::Arc;

    use crate::context::Context;

    pub use kubelet_node::certificates::{Role, renew, replace};

    pub async fn run(ctx: Arc<Context>, client: kube::Client, role: Role) {
        kubelet_node::certificates::run(ctx, client, role).await
    }
}

pub mod evictor {
    use std::sync::Arc;

    use daemon::CancellationToken;

    use crate::compat::pods::Pods;
    use crate::context::Context;

    pub async fn run(ctx: Arc<Context>, pods: Arc<Pods>, token: CancellationToken) {
        kubelet_node::eviction::run(ctx, pods.0.clone(), token).await
    }
}

pub mod identity {
    pub use kubelet_node::certificates::bootstrap::{adopt, connect};
}

pub mod image_gc {
    use std::sync::Arc;

    use daemon::CancellationToken;

    use crate::compat::pods::Pods;
    use crate::context::Context;

    pub async fn run(ctx: Arc<Context>, pods: Arc<Pods>, token: CancellationToken) {
        kubelet_node::image_gc::run(ctx, pods.0.clone(), token).await
    }

    pub async fn collect(ctx: &Context, pods: &Pods, wanted: u64) -> u64 {
        kubelet_node::image_gc::collect(ctx, &pods.0, wanted).await
    }
}

pub mod kernel {
    pub use kubelet_node::kernel::check;
}

pub mod lease {
    use std::sync::Arc;

    use daemon::CancellationToken;

    use crate::context::Context;

    pub async fn run(ctx: Arc<Context>, client: kube::Client, token: CancellationToken) {
        kubelet_node::lease::run(ctx, client, token).await
    }
}

pub mod own {
    pub use kubelet_common::node_cache::NodeCache as Own;
}

pub mod pressure {
    use podsync::eviction::{Crossed, Level, Pressure, Signal};

    use crate::context::Context;

    pub use kubelet_node::pressure::{Contents, memory, pids};

    pub async fn look(ctx: &Context) -> (Vec<Pressure>, Vec<Crossed>) {
        kubelet_node::pressure::look(ctx).await
    }

    pub async fn contents(ctx: &Context, signal: Signal) -> Contents {
        kubelet_node::pressure::contents(&ctx.settings, &ctx.cri, signal).await
    }

    pub async fn image_disk(ctx: &Context) -> Option<Level> {
        kubelet_node::pressure::image_disk(&ctx.cri).await
    }
}

pub mod register {
    use std::sync::Arc;

    use daemon::CancellationToken;

    use crate::context::Context;

    pub use kubelet_common::events::node_reference;
    pub use kubelet_runtime::conditions::not_ready;

    pub struct Registrar(kubelet_node::register::Registrar);

    impl Registrar {
        pub fn new(ctx: Arc<Context>, client: kube::Client) -> Registrar {
            Self(kubelet_node::register::Registrar::new(ctx, client))
        }

        pub async fn run(self, token: CancellationToken) {
            self.0.run(token).await
        }
    }
}

pub mod reserve {
    pub use kubelet_runtime::disk_reserve::{hold, release_if_full};
}

pub mod shutdown {
    use std::sync::Arc;

    use crate::compat::pods::Pods;
    use crate::context::Context;

    pub async fn run(ctx: Arc<Context>, pods: Arc<Pods>) {
        kubelet_node::shutdown::run(ctx, pods.0.clone()).await
    }
}

pub mod status {
    pub use kubelet_node::status::{Observed, build, condition_events, differs, patch};
}
