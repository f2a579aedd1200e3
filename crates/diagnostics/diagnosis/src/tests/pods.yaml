ready despite a warning:
  expect: Healthy
  objects: [Pod/p: {}, Event/e: {message: Readiness probe failed}]
completed:
  expect: Healthy
  objects: [Unready/p: {status: {phase: Succeeded}}]
old restarts:
  expect: Healthy
  prints: ["60m ago"]
  objects: [Pod/p: {state: {restartCount: 9, lastState: {terminated: {reason: OOMKilled, finishedAt: T-3600}}}}]
ready between crashes:
  expect: CrashLoop
  objects:
    - Pod/p: {state: {restartCount: 3, state: {running: {startedAt: T-2}}, lastState: {terminated: {reason: Error, exitCode: 1, startedAt: T-9, finishedAt: T-5}}}}
first restart:
  expect: Unknown ?Restarting
  objects:
    - Pod/p: {state: {restartCount: 1, state: {running: {startedAt: T-2}}, lastState: {terminated: {reason: Error, exitCode: 1, startedAt: T-9, finishedAt: T-5}}}}
node reboot:
  expect: Healthy
  objects:
    - Pod/p: {state: {restartCount: 3, state: {running: {startedAt: T-2}}, lastState: {terminated: {reason: Unknown, exitCode: 1, startedAt: T-9, finishedAt: T-5}}}}
no sandbox after a power cut:
  expect: PodSetup
  prints: ["FailedMount"]
  omits: ["code 137"]
  objects:
    - Unready/p:
        status: {conditions: [{type: PodReadyToStartContainers, status: "False"}]}
        state: {state: {running: null, terminated: {reason: Error, exitCode: 137, finishedAt: T-90}}}
    - Event/e: {reason: FailedMount, message: no such directory}
init container that waits after a power cut:
  expect: InitContainer
  omits: ["code 255"]
  objects:
    - Unready/p:
        spec: {initContainers: [{name: i}]}
        status: {initContainerStatuses: [{name: i, state: {running: {startedAt: T-120}}}]}
        state: {state: {running: null, terminated: {reason: Unknown, exitCode: 255, finishedAt: T-130}}}
killed with its sandbox, as after a restore:
  expect: Healthy
  objects:
    - Pod/p:
        status: {conditions: [{type: Ready, status: "True"}, {type: PodReadyToStartContainers, status: "True", lastTransitionTime: T-361}]}
        state: {restartCount: 2, state: {running: {startedAt: T-360}}, lastState: {terminated: {reason: Error, exitCode: 137, startedAt: T-583, finishedAt: T-386}}}
killed in a sandbox that was replaced earlier:
  expect: CrashLoop
  objects:
    - Pod/p:
        status: {conditions: [{type: Ready, status: "True"}, {type: PodReadyToStartContainers, status: "True", lastTransitionTime: T-584}]}
        state: {restartCount: 2, state: {running: {startedAt: T-360}}, lastState: {terminated: {reason: Error, exitCode: 137, startedAt: T-583, finishedAt: T-386}}}
crash loop:
  expect: CrashLoop
  prints: ["| no database\\x1b[2J", "kubectl logs p -n ns -c c --previous"]
  omits: ["\u001b"]
  log: "no database\u001b[2J\n"
  objects: [Crashing/p: {}]
Secret value in the log:
  expect: CrashLoop
  prints: ["password ***"]
  omits: ["sesame"]
  log: "password sesame"
  objects: [Crashing/p: {container: {envFrom: [{secretRef: {name: s}}]}}, Secret/s: {data: {a: c2VzYW1l}}]
init container:
  expect: CrashLoop
  prints: ["Init container i"]
  omits: ["--previous"]
  objects:
    - Creating/p: {spec: {initContainers: [{name: i}]}, status: {initContainerStatuses: [{name: i, state: {terminated: {exitCode: 4}}}]}}
completed init container:
  expect: Unknown
  objects:
    - Creating/p: {spec: {initContainers: [{name: i}]}, status: {initContainerStatuses: [{name: i, state: {terminated: {exitCode: 0}}}]}}
OOM kill:
  expect: OOMKilled
  prints: ["8Mi"]
  objects:
    - Crashing/p: {container: {resources: {limits: {memory: 8Mi}}}, state: {lastState: {terminated: {reason: OOMKilled}}}}
bad command:
  expect: ContainerStart
  prints: ["no such file"]
  objects: [Crashing/p: {state: {lastState: {terminated: {reason: StartError, message: no such file}}}}]
pull fails with not found:
  expect: ImagePull
  prints: ["does not have it"]
  objects:
    - Creating/p: {state: {state: {waiting: {reason: ImagePullBackOff}}}}
    - Event/e: {message: 'Failed to pull image "app": not found'}
pull fails with 401 Unauthorized:
  expect: ImagePull
  prints: ["denied access"]
  objects:
    - Creating/p: {state: {state: {waiting: {reason: ImagePullBackOff}}}}
    - Event/e: {message: 'Failed to pull image "app": 401 Unauthorized'}
pull fails with dial tcp:
  expect: ImagePull
  prints: ["unreachable"]
  objects:
    - Creating/p: {state: {state: {waiting: {reason: ImagePullBackOff}}}}
    - Event/e: {message: 'Failed to pull image "app": dial tcp'}
missing pull Secret:
  expect: ImagePull
  prints: ["Secret s does not exist"]
  objects: [Creating/p: {spec: {imagePullSecrets: [{name: s}]}, state: {state: {waiting: {reason: ErrImagePull}}}}]
liveness probe:
  expect: LivenessProbe
  prints: ["TCP port 81"]
  objects:
    - Crashing/p: {container: {livenessProbe: {tcpSocket: {port: 81}}}}
    - Event/e: {message: Container c failed liveness probe}
startup probe:
  expect: StartupProbe
  prints: ["TCP port 81"]
  objects:
    - Crashing/p: {container: {startupProbe: {tcpSocket: {port: 81}}}}
    - Event/e: {message: Container c failed startup probe}
crash after an earlier probe kill:
  expect: CrashLoop
  objects: [Crashing/p: {}, Event/e: {message: Container c failed liveness probe, lastTimestamp: T-300}]
possible probe kill without events:
  expect: CrashLoop
  prints: ["a failing liveness probe"]
  objects: [Crashing/p: {container: {livenessProbe: {}}, state: {lastState: {terminated: {exitCode: 143}}}}]
readiness probe:
  expect: ReadinessProbe
  prints: ["GET /up on port http", "503"]
  objects:
    - Unready/p: {container: {readinessProbe: {httpGet: {path: /up, port: http}}}}
    - Event/e: {message: 'Readiness probe failed: 503'}
initial delay:
  expect: Unknown
  objects: [Unready/p: {container: {readinessProbe: {initialDelaySeconds: 4000}}}]
slow start:
  expect: Unknown
  objects: [Unready/p: {container: {readinessProbe: {}, startupProbe: {}}, state: {started: false, state: {running: {startedAt: T-5}}}}]
readiness gate:
  expect: ReadinessGate
  objects:
    - Pod/p: {spec: {readinessGates: [{conditionType: lb}]}, status: {conditions: [{type: ContainersReady, status: 'True'}]}}
missing ConfigMap:
  expect: MissingConfigMap
  objects:
    - Creating/p: {container: {envFrom: [{configMapRef: {name: m}}]}, state: {state: {waiting: {reason: CreateContainerConfigError}}}}
missing Secret:
  expect: MissingSecret
  objects: [Creating/p: {spec: {volumes: [{name: v, secret: {secretName: s}}]}}, Event/e: {reason: FailedMount}]
unreadable Secret:
  expect: Unknown
  prints: ["Could not check Secret s"]
  omits: ["does not exist"]
  forbid: "secrets"
  objects: [Creating/p: {spec: {volumes: [{name: v, secret: {secretName: s}}]}}]
missing key:
  expect: MissingKey
  prints: ["Available keys: a"]
  omits: ["sesame", "c2VzYW1l"]
  objects:
    - Creating/p: {container: {env: [{name: A, valueFrom: {secretKeyRef: {name: s, key: b}}}]}}
    - Secret/s: {data: {a: c2VzYW1l}}
missing projected key:
  expect: MissingKey
  prints: ["no key b"]
  objects:
    - Creating/p: {spec: {volumes: [{name: v, projected: {sources: [{configMap: {name: m, items: [{key: a}, {key: b}]}}]}}]}}
    - ConfigMap/m: {binaryData: {a: ''}}
optional and unmounted references:
  expect: Unknown
  objects:
    - Creating/p: {spec: {volumes: [{name: v, secret: {secretName: s, optional: true}}, {name: w, configMap: {name: m}}]}}
mount failure:
  expect: PodSetup
  objects: [Creating/p: {}, Event/e: {reason: FailedMount}]
stale event:
  expect: Unknown
  objects: [Creating/p: {}, Event/e: {reason: FailedMount, lastTimestamp: T-3000}]
superseded event:
  expect: Unknown
  objects: [Creating/p: {}, Event/e: {reason: FailedMount}, Event/f: {reason: Pulling, lastTimestamp: T-5}]
event of an earlier pod:
  expect: Unknown
  objects: [Creating/p: {metadata: {uid: new}}, Event/e: {reason: FailedMount}]
evicted:
  expect: PodFailed
  objects: [Failed/p: {status: {reason: Evicted}}]
lost node that is still marked Ready:
  expect: Unknown ?NodeNotReady
  scan: ''
  objects: [Node/n1: {}, Pod/p: {}, Lease/n1: {metadata: {namespace: kube-node-lease}, spec: {renewTime: T-120}}]
node with a recent heartbeat:
  expect: Healthy
  scan: ''
  objects: [Node/n1: {}, Pod/p: {}, Lease/n1: {metadata: {namespace: kube-node-lease}, spec: {renewTime: T-10}}]
stale status on a lost node:
  expect: NodeNotReady
  prints: ["pod/p > node/n1"]
  objects: [Crashing/p: {}, DownNode/n1: {}]
waiting init container:
  expect: InitContainer
  prints: ["2m ago", "Logged: waiting for db", "-c i"]
  log: "waiting for db"
  objects:
    - Creating/p: {spec: {initContainers: [{name: i}]}, status: {initContainerStatuses: [{name: i, state: {running: {startedAt: T-120}}}]}}
new init container:
  expect: Unknown
  prints: ["init container i is running"]
  objects:
    - Creating/p: {spec: {initContainers: [{name: i}]}, status: {initContainerStatuses: [{name: i, state: {running: {startedAt: T-5}}}]}}
startup probe before the kill:
  expect: StartupProbe
  prints: ["refused"]
  objects:
    - Unready/p: {container: {startupProbe: {}}, state: {started: false}}
    - Event/e: {message: 'Startup probe failed: refused'}
termination message:
  expect: CrashLoop
  prints: ["(Error: bye)"]
  objects: [Crashing/p: {state: {lastState: {terminated: {message: "bye\n"}}}}]
Secret deleted under a ready pod:
  expect: MissingSecret
  prints: ["ready now"]
  objects: [Pod/p: {spec: {volumes: [{name: v, secret: {secretName: s}}]}}]
