//! The features that a kubelet declares in its Node's `status.declaredFeatures` (KEP-5328).

pub const POD_RESIZE: &str = "InPlacePodLevelResourcesVerticalScaling";
pub const INIT_CONTAINER_RESIZE: &str = "InPlacePodVerticalScalingInitContainers";
pub const RESTART_ALL: &str = "RestartAllContainersOnContainerExits";
