# Edits of spec.sidecar, and whether a pod of the ServiceAccount app waits until the operator has applied them.
# Each mesh writes the ConfigMap app to the key conf, and `newConfigMap` renames it in the same edit. entry_edits.rs
# checks the admission policy with this table, and operator/api/src/build/pending_entry.rs checks the rule of
# `overlay-operator inject`.
- name: listed-instead-of-shared
  before: {publish: [a]}
  after: {applications: [{serviceAccount: app, files: [{key: conf}]}]}
  waits: true
- name: listed-beside-shared
  before: {publish: [a]}
  after: {publish: [a], applications: [{serviceAccount: app, publish: [a]}]}
  waits: true
- name: entry-removed
  before: {applications: [{serviceAccount: app, publish: [a]}]}
  after: {publish: [a]}
  waits: true
- name: entry-moved
  before: {applications: [{serviceAccount: app, publish: [a]}]}
  after: {publish: [a], applications: [{serviceAccount: app, namespace: other, publish: [a]}]}
  waits: true
- name: shared-removed
  before: {values: {read: [a]}}
  after: {applications: [{serviceAccount: other, publish: [a]}]}
  waits: true
- name: sidecar-removed
  before: {publish: [a]}
  after: null
  waits: true
- name: files-added
  before: {applications: [{serviceAccount: app, publish: [a]}]}
  after: {applications: [{serviceAccount: app, publish: [a], files: [{key: a, mountPath: /a}]}]}
  waits: true
- name: files-removed
  before: {applications: [{serviceAccount: app, publish: [a], files: [{key: a, mountPath: /a}]}]}
  after: {applications: [{serviceAccount: app, publish: [a]}]}
  waits: true
- name: files-moved
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /b}]}]}
  waits: true
- name: takeover-added
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}, {key: conf}]}]}
  waits: true
- name: config-map-renamed
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}, {key: conf}]}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}, {key: conf}]}]}
  newConfigMap: renamed
  waits: true
- name: valid-files-beside-invalid
  before: {applications: [{serviceAccount: app, publish: [a]}]}
  after: {applications: [{serviceAccount: app, publish: [a], files: [{key: a, mountPath: /a}, {key: typo}]}]}
  waits: true
- name: signal-changed
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a, mode: 420, keepPrevious: false, signal: {name: HUP, process: p}}]}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a, mode: 420, keepPrevious: false, signal: {name: HUP, process: p, assumeHandler: true}}]}]}
  waits: true
- name: octet-stream-set
  before: {applications: [{serviceAccount: app, publish: [a]}]}
  after: {applications: [{serviceAccount: app, publish: [a], octetStream: Text}]}
  waits: true
- name: octet-stream-changed
  before: {applications: [{serviceAccount: app, publish: [a], octetStream: Base64}]}
  after: {applications: [{serviceAccount: app, publish: [a], octetStream: Text}]}
  waits: true
- name: octet-stream-removed
  before: {applications: [{serviceAccount: app, publish: [a], octetStream: Text}]}
  after: {applications: [{serviceAccount: app, publish: [a]}]}
  waits: true
- name: follower-limit-raised
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}], followerResources: {limits: {memory: 64Mi}}}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}], followerResources: {limits: {memory: 128Mi}}}]}
  waits: true
- name: follower-limit-removed
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}], followerResources: {limits: {cpu: 1, memory: 64Mi}}}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}], followerResources: {limits: {cpu: 1}}}]}
  waits: true
- name: follower-request-removed
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}], followerResources: {requests: {cpu: 1}}}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  waits: true
- name: first-permission
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}], values: {write: [a]}}]}
  waits: true
- name: other-entry-added
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  after: {applications: [{serviceAccount: other, publish: [a]}, {serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  waits: false
- name: namesake-added
  before: {publish: [a]}
  after: {publish: [a], applications: [{serviceAccount: app, namespace: other, publish: [a]}]}
  waits: false
- name: permissions-changed
  before: {applications: [{serviceAccount: app, publish: [a], files: [{key: a, mountPath: /a}]}]}
  after: {applications: [{serviceAccount: app, subscribe: [b], requestsPerSecond: 5, files: [{key: a, mountPath: /a}]}]}
  waits: false
- name: shared-permissions-changed
  before: {publish: [a]}
  after: {values: {read: [a]}}
  waits: false
- name: settings-of-the-mesh
  before: {applications: [{serviceAccount: app, publish: [a]}]}
  after: {port: 9000, octetStream: Text, applications: [{serviceAccount: app, publish: [a]}]}
  waits: false
- name: inherited-form-stated
  before: {octetStream: Text, applications: [{serviceAccount: app, publish: [a]}]}
  after: {octetStream: Text, applications: [{serviceAccount: app, publish: [a], octetStream: Text}]}
  waits: false
- name: defaults-stated
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a, mode: 420, keepPrevious: false, signal: {name: HUP, process: p}}]}]}
  after: {applications: [{serviceAccount: app, publish: [], files: [{key: a, mountPath: /a, mode: 420, keepPrevious: false, signal: {name: HUP, process: p, assumeHandler: false}, optional: false}]}]}
  waits: false
- name: amounts-rewritten
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}], followerResources: {limits: {cpu: 500m}, requests: {memory: 1Ki}}}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}], followerResources: {limits: {cpu: 0.5}, requests: {memory: 1024}}}]}
  waits: false
- name: other-config-map-renamed
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  after: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  newConfigMap: renamed
  waits: false
- name: takeover-kept
  before: {applications: [{serviceAccount: app, publish: [a], files: [{key: a, mountPath: /a}, {key: conf}]}]}
  after: {applications: [{serviceAccount: app, publish: [b], files: [{key: a, mountPath: /a}, {key: conf}]}]}
  waits: false
- name: only-invalid-files
  before: {applications: [{serviceAccount: app, publish: [a]}]}
  after: {applications: [{serviceAccount: app, publish: [a], files: [{key: typo}]}]}
  waits: false
- name: valid-files-applied
  before: {applications: [{serviceAccount: app, publish: [a], files: [{key: typo}, {key: conf}]}]}
  after: {applications: [{serviceAccount: app, publish: [b], files: [{key: typo}, {key: conf}]}]}
  waits: false
- name: invalid-files
  before: {applications: [{serviceAccount: app, files: [{key: a, mountPath: /a}]}]}
  after: {applications: [{serviceAccount: app, files: [{key: typo}]}]}
  waits: false
