apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kvclusters.kvcluster.dev
  labels:
    app.kubernetes.io/part-of: kvcluster
  annotations: {} # The chart can add helm.sh/resource-policy.
spec:
  group: kvcluster.dev
  scope: Namespaced
  names:
    kind: KVCluster
    listKind: KVClusterList
    plural: kvclusters
    singular: kvcluster
    shortNames: [kvc]
    categories: [kv] # not all: `kubectl delete all --all` would delete clusters
  # A field whose rule is "false" has a new name. The API server would silently prune it if it weren't listed.
  conversion: {strategy: None}
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
        scale:
          specReplicasPath: .spec.replicas
          statusReplicasPath: .status.replicas
          labelSelectorPath: .status.selector
      additionalPrinterColumns:
        - {name: Version, type: string, jsonPath: .status.version}
        - {name: Desired, type: integer, jsonPath: .spec.replicas}
        - {name: Ready, type: integer, jsonPath: .status.readyReplicas}
        - {name: Voters, type: integer, jsonPath: .status.voters, priority: 1}
        - {name: Leader, type: string, jsonPath: .status.leader.member, priority: 1}
        - {name: Follow, type: string, jsonPath: .status.follow.phase, priority: 1}
        - {name: Available, type: string, jsonPath: '.status.conditions[?(@.type=="Available")].status'}
        - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
        - {name: Progressing, type: string, jsonPath: '.status.conditions[?(@.type=="Progressing")].reason'}
        - {name: Survives, type: string, jsonPath: .status.survives}
        - {name: At-Risk, type: string, jsonPath: .status.writesAtRisk}
        - {name: Checked, type: date, jsonPath: .status.checkTime}
        - {name: Readers, type: string, jsonPath: .status.readers.summary}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &schema
        openAPIV3Schema:
          type: object
          description: KVCluster is a replicated key-value store that speaks etcd's v3 API.
          required: [spec]
          x-kubernetes-validations:
            - rule: >-
                !has(oldSelf.spec) || !has(oldSelf.spec.bootstrap) || (has(self.spec) && has(self.spec.bootstrap))
                || (has(oldSelf.status) && (has(oldSelf.status.clusterID) || (has(oldSelf.status.conditions)
                && oldSelf.status.conditions.exists(c, c.reason in ['RestoreFailed', 'SnapshotMissing', 'NewerArchive']))))
              message: "bootstrap can't be changed or removed before the restore has finished or failed: the cluster would begin empty"
            - rule: >-
                !has(self.spec.bootstrap) || (has(oldSelf.spec.bootstrap) && self.spec.bootstrap == oldSelf.spec.bootstrap)
                || (has(oldSelf.status) && !has(oldSelf.status.clusterID) && has(oldSelf.status.conditions)
                && oldSelf.status.conditions.exists(c, c.reason == 'RestoreFailed' || (has(oldSelf.spec.bootstrap)
                && c.reason in ['SnapshotMissing', 'SecretMissing', 'MountFailed', 'Unschedulable', 'NewerArchive']) || (c.type == 'SpecInvalid'
                && c.status == 'True' && (!has(oldSelf.status.replicas) || oldSelf.status.replicas == 0))))
              fieldPath: .spec.bootstrap
              message: "bootstrap can't be changed unless the restore has failed: it only matters when the cluster is created"
            - rule: >-
                !has(self.spec.follow) || has(oldSelf.spec.follow) || (has(oldSelf.status) && has(oldSelf.status.follow))
              fieldPath: .spec.follow
              message: "follow can't be added to a cluster that exists: only a new, empty cluster can follow"
            - rule: >-
                has(self.spec.follow) || !has(oldSelf.spec.follow) || (has(oldSelf.status) && has(oldSelf.status.follow)
                && (oldSelf.status.follow.phase == 'Promoted'
                || oldSelf.status.conditions.exists(c, c.reason == 'NotEmpty')))
              fieldPath: .spec.follow
              message: >-
                follow can't be removed before the switchover: the cluster would accept no writes. Set follow.promote, or
                delete the cluster
            - rule: >-
                !has(self.spec.backup) || !has(self.spec.backup.autoRestore) || !self.spec.backup.autoRestore
                || !(has(self.spec.bootstrap) || has(self.spec.follow))
              fieldPath: .spec.backup.autoRestore
              message: "set autoRestore only once bootstrap and follow are removed: each says what the cluster begins with"
            - rule: "!has(self.spec.follow) || !has(self.spec.bootstrap)"
              fieldPath: .spec.follow
              message: "set follow or bootstrap, not both: only a cluster that begins empty can follow"
            - rule: >-
                !has(self.spec.follow) || !has(self.spec.follow.auth) || (has(self.spec.auth)
                && (has(self.spec.auth.secretName) || (has(self.spec.auth.managed) && self.spec.auth.managed)))
              fieldPath: .spec.follow.auth
              message: "follow.auth needs auth.managed or auth.secretName: the cluster gets the source's users"
            - rule: >-
                !has(self.spec.grants) || size(self.spec.grants) == 0 || (has(self.spec.auth)
                && (has(self.spec.auth.secretName) || (has(self.spec.auth.managed) && self.spec.auth.managed)))
              fieldPath: .spec.grants
              message: "grants need auth.managed or auth.secretName: without a login, everybody gets all keys"
            # An apply removes what a manifest leaves out.
            - rule: >-
                self.spec.?tls.?allowPlaintext.orValue(false) || self.spec.?tls.?managed.orValue(false)
                || self.spec.?tls.?client.hasValue() || self.spec.?tls.?issuerRef.hasValue()
                || !(oldSelf.spec.?tls.?managed.orValue(false)
                || oldSelf.spec.?tls.?client.hasValue() || oldSelf.spec.?tls.?issuerRef.hasValue())
              fieldPath: .spec.tls
              message: >-
                the cluster uses TLS, so keep spec.tls, such as tls: {managed: true}. To turn it off, set
                tls: {managed: false, allowPlaintext: true}
            - rule: >-
                !has(oldSelf.spec.auth) || !has(oldSelf.spec.auth.managed) || !oldSelf.spec.auth.managed || (has(self.spec.auth)
                && (has(self.spec.auth.secretName) || (has(self.spec.auth.managed) && self.spec.auth.managed)))
              fieldPath: .spec.auth
              message: >-
                auth.managed can't be left out, because the operator would be locked out. To manage authentication
                yourself, set auth.secretName to the Secret with root's password, by default NAME-root
            - rule: has(self.spec.auth) || !has(oldSelf.spec.auth) || !has(oldSelf.spec.auth.secretName)
              fieldPath: .spec.auth
              message: "auth can't be left out, because the operator would be locked out. If authentication is off, set auth: {managed: false}"
            - rule: size(self.metadata.name) <= 40
              message: "metadata.name must be at most 40 characters: pod and DNS names are made from it"
            - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
              message: "metadata.name must be a DNS label that starts with a letter: Services are named after it"
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              description: The cluster that you want. The operator makes the changes one at a time.
              properties:
                replicas:
                  type: integer
                  format: int32
                  default: 3
                  description: >-
                    Number of members: 1, 3, 5 or 7. The default is 3. Three members survive the loss of one, five the
                    loss of two. The operator adds and removes members one at a time.
                  x-kubernetes-validations:
                    - rule: self in [1, 3, 5, 7]
                      message: replicas must be 1, 3, 5 or 7. To stop all members, set hibernated
                readers:
                  type: integer
                  format: int32
                  minimum: 0
                  maximum: 16
                  description: >-
                    Number of read replicas, which never vote. They are part of the client Service, serve reads and
                    watches themselves, and forward writes. The default is 0.
                version:
                  type: string
                  maxLength: 200
                  pattern: '^([A-Za-z0-9_][A-Za-z0-9_.-]{0,127})?(@sha256:[0-9a-f]{64})?$'
                  description: >-
                    Version of the members, such as 0.12.0, which is the tag of their image. To pin the image's
                    content, add its digest, as in 0.12.0@sha256:... By default, members keep the version that was the
                    operator's default when the cluster was created, even when the operator is upgraded.
                image:
                  type: object
                  description: Where the members' image comes from. Its tag is set in version.
                  properties:
                    repository:
                      type: string
                      minLength: 1
                      maxLength: 256
                      description: >-
                        Repository of the members' image, such as registry.example.com/kvcluster-node. The default is
                        the one that was the operator's default when the cluster was created.
                    pullPolicy:
                      type: string
                      enum: [Always, IfNotPresent, Never]
                      description: >-
                        When a node pulls the image. By default, it does so only if it doesn't have the image yet, or
                        if the tag is latest.
                    tag:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use spec.version"}]
                    digest:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Add the digest to spec.version"}]
                    pullSecrets:
                      type: array
                      items: {type: string}
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use spec.imagePullSecrets"}]
                imagePullSecrets:
                  type: array
                  maxItems: 8
                  description: >-
                    Secrets in the cluster's namespace that hold credentials for the image's registry. There are none
                    by default.
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {type: string, minLength: 1, maxLength: 253, description: Name of the Secret.}
                storage:
                  type: object
                  description: The volume of each member.
                  # All fields: the API server checks this default before it applies the defaults of inner fields.
                  default: {size: 10Gi, retention: {whenDeleted: Retain, whenScaled: Delete}}
                  properties:
                    size:
                      description: >-
                        Size of each member's volume, such as 50Gi. The default is 10Gi. If you change it, the volumes
                        grow in place where their class allows that. Otherwise they are replaced one at a time. A smaller
                        size must be five times that of the data, plus 64Mi.
                      default: 10Gi
                      maxLength: 32
                      anyOf: [{type: integer}, {type: string}]
                      x-kubernetes-int-or-string: true
                      x-kubernetes-validations:
                        - rule: isQuantity(string(self)) && quantity(string(self)).isGreaterThan(quantity('0'))
                          message: storage.size must be a quantity above 0, such as 10Gi
                    storageClassName:
                      type: string
                      minLength: 1
                      maxLength: 253
                      description: >-
                        StorageClass of the volumes. The default is the default class of the Kubernetes cluster. If
                        you name another class later, the volumes are replaced one at a time.
                    retention:
                      type: object
                      default: {}
                      description: Whether volumes that are no longer needed are kept.
                      properties:
                        whenDeleted:
                          type: string
                          enum: [Retain, Delete]
                          default: Retain
                          description: >-
                            What happens to the volumes when the KVCluster is deleted. The default is Retain. With
                            Delete, all data is lost, and the KVCluster disappears only after an operator has deleted
                            the volumes.
                        whenScaled:
                          type: string
                          enum: [Retain, Delete]
                          default: Delete
                          description: >-
                            What happens to a member's volume when the member is removed because you have lowered
                            replicas. The default is Delete. Delete a retained volume yourself before you raise
                            replicas again.
                resources:
                  type: object
                  description: >-
                    CPU and memory of each member's container. Members keep all keys in memory, but not the values.
                  properties:
                    requests:
                      type: object
                      maxProperties: 16
                      description: >-
                        What a node must have free to run a member, such as 500m of cpu and 1Gi of memory. The default
                        is 100m and 256Mi, unless limits or a LimitRange name the resource.
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                    limits:
                      type: object
                      maxProperties: 16
                      description: >-
                        The most that a member may use, such as 2Gi of memory. There are no limits by default. A CPU
                        limit can delay elections.
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                antiAffinity:
                  type: string
                  enum: [Preferred, Required, None]
                  default: Preferred
                  description: >-
                    Whether members run on different nodes. With Preferred, the default, they do so if there are
                    enough nodes. With Required, a member stays Pending if no other node is left. With None, it
                    doesn't matter. podTemplate.spec.affinity replaces this rule.
                podTemplate:
                  type: object
                  description: Additions to the members' pods. There are none by default.
                  properties:
                    metadata:
                      type: object
                      description: Labels and annotations to add to the pods.
                      properties:
                        labels:
                          type: object
                          maxProperties: 32
                          description: Labels to add to the pods.
                          additionalProperties: {type: string, maxLength: 63}
                          x-kubernetes-validations:
                            - rule: >-
                                self.all(k, !k.startsWith('kvcluster.dev/') && !k.startsWith('app.kubernetes.io/'))
                              message: labels under kvcluster.dev/ and app.kubernetes.io/ are reserved for the operator
                        annotations:
                          type: object
                          maxProperties: 32
                          description: Annotations to add to the pods.
                          additionalProperties: {type: string, maxLength: 4096}
                          x-kubernetes-validations:
                            - rule: self.all(k, !k.startsWith('kvcluster.dev/'))
                              message: annotations under kvcluster.dev/ are reserved for the operator
                    spec:
                      type: object
                      description: Some fields of a PodSpec. They have the same meaning as in a Pod.
                      x-kubernetes-validations:
                        - rule: >-
                            !has(self.volumeMounts)
                            || self.volumeMounts.all(m, has(self.volumes) && self.volumes.exists(v, v.name == m.name))
                          message: each entry of podTemplate.spec.volumeMounts must name an entry of podTemplate.spec.volumes
                      properties:
                        serviceAccountName:
                          type: string
                          maxLength: 253
                          pattern: '^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$'
                          description: >-
                            An existing ServiceAccount for the pods. By default, they have one without rights or a token.
                        env:
                          type: array
                          maxItems: 64
                          description: >-
                            Variables to add to the member's container. Flags that the operator passes override them.
                          x-kubernetes-list-type: map
                          x-kubernetes-list-map-keys: [name]
                          items:
                            type: object
                            required: [name]
                            x-kubernetes-validations:
                              - rule: '!has(self.value) || !has(self.valueFrom)'
                                message: an entry of podTemplate.spec.env takes value or valueFrom, not both
                            properties:
                              name:
                                type: string
                                maxLength: 253
                                pattern: '^[-._a-zA-Z][-._a-zA-Z0-9]*$'
                                description: Name of the variable.
                                x-kubernetes-validations:
                                  - rule: >-
                                      !(self in ['POD_NAME', 'POD_NAMESPACE', 'INITIAL_CLUSTER', 'INITIAL_CLUSTER_STATE',
                                      'KVNODE_TERMINATION_LOG', 'ETCD_CONFIG_FILE', 'ETCD_PEER_DOMAIN',
                                      'ETCD_QUOTA_BACKEND_BYTES']) && !self.startsWith('ETCD_FORCE_NEW_CLUSTER')
                                    message: this variable is reserved for the operator
                              value: {type: string, maxLength: 32768, description: Its value.}
                              valueFrom:
                                type: object
                                description: Where its value comes from, such as a secretKeyRef.
                                x-kubernetes-preserve-unknown-fields: true
                        volumes:
                          type: array
                          maxItems: 16
                          description: Volumes to add to the pods. There are none by default.
                          x-kubernetes-list-type: map
                          x-kubernetes-list-map-keys: [name]
                          items:
                            type: object
                            required: [name]
                            maxProperties: 2
                            x-kubernetes-preserve-unknown-fields: true
                            properties:
                              name:
                                type: string
                                maxLength: 63
                                pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                                description: Name of the volume. Add one volume source, such as secret or configMap.
                                x-kubernetes-validations:
                                  - rule: "!(self in ['data', 'tmp', 'quota', 'backup']) && !self.endsWith('-tls')"
                                    message: data, tmp, quota, backup and names that end in -tls are reserved for the operator
                        volumeMounts:
                          type: array
                          maxItems: 16
                          description: Where the member's container mounts these volumes.
                          x-kubernetes-list-type: map
                          x-kubernetes-list-map-keys: [mountPath]
                          items:
                            type: object
                            required: [name, mountPath]
                            properties:
                              name: {type: string, maxLength: 63, description: Name of an entry of volumes.}
                              mountPath:
                                type: string
                                maxLength: 1024
                                pattern: '^(/[^/:]+)+/?$'
                                description: Absolute path in the container.
                                x-kubernetes-validations:
                                  - rule: "!self.matches('^/(var/lib/kvnode|etc/kvcluster|tmp)(/|$)')"
                                    message: /var/lib/kvnode, /etc/kvcluster and /tmp are reserved for the operator
                              subPath:
                                type: string
                                maxLength: 1024
                                description: The part of the volume to mount. The default is all of it.
                                x-kubernetes-validations:
                                  - rule: "!self.matches('^/|(^|/)[.][.](/|$)')"
                                    message: subPath must be a relative path without ..
                              readOnly: {type: boolean, description: Whether it is read-only. The default is false.}
                        nodeSelector:
                          type: object
                          maxProperties: 32
                          description: Labels that a node must have to run a member. By default, it needs none.
                          additionalProperties: {type: string, maxLength: 63}
                        tolerations:
                          type: array
                          maxItems: 32
                          description: Taints of nodes that members tolerate. By default, they tolerate none.
                          items:
                            type: object
                            properties:
                              key:
                                type: string
                                maxLength: 316
                                description: >-
                                  Key of the taint. To tolerate all taints, leave it out and set operator to Exists.
                              operator:
                                type: string
                                enum: [Exists, Equal]
                                description: >-
                                  With Equal, the default, the taint's value must equal the field value. With Exists,
                                  it can be anything.
                              value:
                                type: string
                                maxLength: 63
                                description: Value of the taint. The default is an empty value.
                              effect:
                                type: string
                                enum: [NoSchedule, PreferNoSchedule, NoExecute]
                                description: Effect of the taint. By default, all effects are tolerated.
                              tolerationSeconds:
                                type: integer
                                format: int64
                                description: >-
                                  How many seconds a member stays on a node that gets a NoExecute taint. By default,
                                  it stays for as long as the node has the taint.
                        affinity:
                          type: object
                          description: Affinity, as in a Pod. The default is the rule that antiAffinity sets.
                          x-kubernetes-preserve-unknown-fields: true
                        topologySpreadConstraints:
                          type: array
                          maxItems: 8
                          description: >-
                            How to spread members over zones or other groups of nodes, as in a Pod. By default, they
                            prefer different zones, unless antiAffinity is None.
                          items:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                            required: [maxSkew, topologyKey, whenUnsatisfiable]
                            properties:
                              maxSkew:
                                type: integer
                                minimum: 1
                                description: How many more members one group may have than another one.
                              topologyKey:
                                type: string
                                minLength: 1
                                maxLength: 316
                                description: Node label that forms the groups, such as topology.kubernetes.io/zone.
                              whenUnsatisfiable:
                                type: string
                                enum: [DoNotSchedule, ScheduleAnyway]
                                description: >-
                                  What happens to a member that would break the rule: it isn't scheduled, or it is
                                  scheduled anyway.
                        priorityClassName:
                          type: string
                          maxLength: 253
                          description: >-
                            PriorityClass of the pods. The default is the default class of the Kubernetes cluster.
                        securityContext:
                          type: object
                          description: >-
                            Security context of the pods, as in a Pod. By default, members run as user 65532 and group
                            65532, which also owns the volume's files. Set it to {} on OpenShift, which chooses the
                            user and group itself.
                          x-kubernetes-preserve-unknown-fields: true
                    labels:
                      type: object
                      additionalProperties: {type: string}
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use podTemplate.metadata.labels"}]
                    annotations:
                      type: object
                      additionalProperties: {type: string}
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use podTemplate.metadata.annotations"}]
                    nodeSelector:
                      type: object
                      additionalProperties: {type: string}
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use podTemplate.spec.nodeSelector"}]
                    tolerations:
                      type: array
                      items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use podTemplate.spec.tolerations"}]
                    affinity:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      # The API server excuses a stored value from the rule only if the schema reaches its lists.
                      properties:
                        nodeAffinity:
                          type: object
                          properties:
                            preferredDuringSchedulingIgnoredDuringExecution: &terms
                              type: array
                              items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                            requiredDuringSchedulingIgnoredDuringExecution: {type: object, additionalProperties: *terms}
                        podAffinity: {type: object, additionalProperties: *terms}
                        podAntiAffinity: {type: object, additionalProperties: *terms}
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use podTemplate.spec.affinity"}]
                    topologySpreadConstraints:
                      type: array
                      items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use podTemplate.spec.topologySpreadConstraints"}]
                    priorityClassName:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use podTemplate.spec.priorityClassName"}]
                commonMetadata:
                  type: object
                  description: >-
                    Labels and annotations for every object that the operator makes for this cluster, including pods,
                    PVCs, Secrets and Jobs. A change restarts no pod. Keys of a podTemplate or of service win.
                  properties:
                    labels:
                      type: object
                      maxProperties: 32
                      description: Labels to add. There are none by default.
                      additionalProperties: &common-label-value
                        type: string
                        maxLength: 63
                        pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'
                      x-kubernetes-validations: &common-label-rules
                        - rule: >-
                            self.all(k, !k.matches('^(kvcluster[.]dev|(app|apps|statefulset|applyset)[.]kubernetes[.]io|argocd[.]argoproj[.]io)/'))
                          message: >-
                            labels under kvcluster.dev/, argocd.argoproj.io/ and app, apps, statefulset or applyset.kubernetes.io/ are
                            reserved, because programs select or delete objects by them
                        - &key-rule
                          rule: >-
                            self.all(k, k.matches('^([a-z0-9.-]+/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                          message: a key must look like team or example.com/team
                    annotations:
                      type: object
                      maxProperties: 32
                      description: Annotations to add. There are none by default.
                      additionalProperties: {type: string, maxLength: 2048}
                      x-kubernetes-validations:
                        - rule: self.all(k, !k.startsWith('kvcluster.dev/') && !k.startsWith('kubectl.kubernetes.io/'))
                          message: annotations under kvcluster.dev/ and kubectl.kubernetes.io/ are reserved
                        - *key-rule
                agents:
                  type: object
                  description: >-
                    Default pod settings for the archiver, the replicator and KVSnapshots. Each field applies only to
                    those pods that have no such value of their own. None is set by default.
                  properties:
                    priorityClassName:
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$'
                      description: PriorityClass of the pods. The replicator uses the members' class, if they have one.
                    serviceAccountName:
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$'
                      description: An existing ServiceAccount in place of the namespace's default. Its token is not mounted.
                    livenessProbe:
                      type: object
                      description: As in a container. The archiver keeps its own. The other pods have no port.
                      x-kubernetes-preserve-unknown-fields: true
                    readinessProbe:
                      type: object
                      description: As in a container.
                      x-kubernetes-preserve-unknown-fields: true
                config:
                  type: object
                  description: Settings of the members. A change restarts the members, one at a time.
                  x-kubernetes-validations:
                    - rule: >-
                        (has(self.electionTimeoutMilliseconds) ? self.electionTimeoutMilliseconds : 1000)
                        >= 5 * (has(self.heartbeatIntervalMilliseconds) ? self.heartbeatIntervalMilliseconds : 100)
                      message: >-
                        config.electionTimeoutMilliseconds (default 1000) must be at least 5 times
                        config.heartbeatIntervalMilliseconds (default 100)
                  properties:
                    quota:
                      description: >-
                        How much data the cluster can hold before it refuses writes, such as 4Gi. The default is a third
                        of the volume, and at most 8Gi.
                        It must not exceed storage.size. Use at most a third of storage.size, because a member that falls
                        behind needs room for a snapshot.
                      maxLength: 32
                      anyOf: [{type: integer}, {type: string}]
                      x-kubernetes-int-or-string: true
                      x-kubernetes-validations:
                        - rule: isQuantity(string(self)) && quantity(string(self)).isGreaterThan(quantity('0'))
                          message: config.quota must be a quantity above 0, such as 8Gi
                    heartbeatIntervalMilliseconds:
                      type: integer
                      format: int32
                      minimum: 1
                      maximum: 60000
                      description: >-
                        Milliseconds between the leader's heartbeats to the other members. The default is 100. Raise
                        it if a message and its answer take longer than that between two members.
                    electionTimeoutMilliseconds:
                      type: integer
                      format: int32
                      minimum: 5
                      maximum: 300000
                      description: >-
                        Milliseconds that members wait for a heartbeat before they elect another leader. The default
                        is 1000. It must be at least 5 times the heartbeat interval; 10 times is usual.
                    logCompactionEntries:
                      type: integer
                      format: int64
                      minimum: 100
                      maximum: 10000000
                      description: >-
                        Number of log entries after which a member compacts its Raft log. The default is 10000. A
                        compaction keeps up to 5000 entries. A member that has missed more than that copies all data
                        when it returns.
                    autoCompaction:
                      type: object
                      description: >-
                        How much history of the keys to keep. Set one of the two fields. By default, members keep their
                        history until a client compacts it, or until it nears the quota; see quotaCompaction.
                      x-kubernetes-validations:
                        - rule: '!has(self.retentionSeconds) || !has(self.retentionRevisions)'
                          message: config.autoCompaction takes retentionSeconds or retentionRevisions, not both
                      properties:
                        retentionSeconds:
                          type: integer
                          format: int64
                          minimum: 1
                          description: How many seconds of history to keep, such as 3600.
                        retentionRevisions:
                          type: integer
                          format: int64
                          minimum: 1
                          description: How many revisions to keep, such as 10000.
                        mode:
                          type: string
                          x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use retentionSeconds or retentionRevisions"}]
                        retention:
                          type: string
                          x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use retentionSeconds or retentionRevisions"}]
                    quotaCompaction:
                      type: object
                      description: >-
                        Members compact the oldest revisions when the quota nears. This is on by default.
                      properties:
                        enabled:
                          type: boolean
                          description: If false, a long history fills the quota. In this section, the default is true.
                        minRevisions:
                          type: integer
                          format: int64
                          minimum: 0
                          description: How many revisions members keep, unless deleted keys in them fill the quota. The default is 100.
                    maxRequestSize:
                      description: >-
                        Size of the largest request that members accept, from 1Ki to 128Mi. The default is 1.5Mi.
                      maxLength: 32
                      anyOf: [{type: integer}, {type: string}]
                      x-kubernetes-int-or-string: true
                      x-kubernetes-validations:
                        - rule: >-
                            isQuantity(string(self)) && !quantity(string(self)).isLessThan(quantity('1Ki'))
                            && !quantity(string(self)).isGreaterThan(quantity('128Mi'))
                          message: config.maxRequestSize must be a quantity from 1Ki to 128Mi
                    logLevel:
                      type: string
                      enum: [debug, info, warn, error]
                      description: The least severe messages that members log. The default is info.
                    quotaBytes:
                      x-kubernetes-int-or-string: true
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use quota"}]
                    heartbeatInterval:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use heartbeatIntervalMilliseconds"}]
                    electionTimeout:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use electionTimeoutMilliseconds"}]
                    snapshotEntries:
                      type: integer
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use logCompactionEntries"}]
                    maxRequestBytes:
                      type: integer
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use maxRequestSize"}]
                quotas:
                  type: array
                  maxItems: 256
                  description: >-
                    Limits for prefixes. Changing them restarts no member. Rules that were set by hand stay.
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [prefix]
                  items:
                    type: object
                    required: [prefix]
                    description: One rule. What you leave out is not limited.
                    properties:
                      prefix:
                        type: string
                        maxLength: 256
                        description: All keys that begin with this text. If it ends with `*/`, each child has the limits.
                        x-kubernetes-validations:
                          - rule: self.matches('^[^*]*([*]/)*$')
                            message: prefix may have wildcards only at its end, as in /apps/*/
                      maxKeys: &max-keys {type: integer, format: int64, minimum: 1, description: The number of keys.}
                      maxBytes: &max-bytes
                        description: The size of the keys and their current values, such as 500Mi.
                        maxLength: 32
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                        # A quantity of one byte or more; the operator checks the exact value. Before 1.34, Kubernetes finds any CEL
                        # rule too costly here, because it ignores the maxLength of an int-or-string.
                        minimum: 1
                        pattern: &some-bytes "^[+]?0*(\
                          [1-9][0-9]*([.][0-9]*)?([kMGTPE]|[KMGTPE]i|[eE][-+]?[0-9]+)?|\
                          [.]0*[1-9][0-9]*([kMGTPE]|[KMGTPE]i|[eE][-+]?[0-9]+)|\
                          [1-9][0-9]{3,}([.][0-9]*)?[mun])$"
                      maxBytesPerSecond: &max-rate
                        description: Writes above this rate are delayed.
                        maxLength: 32
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                        minimum: 1
                        pattern: *some-bytes
                      reportOnly: {type: boolean, description: Only report usage; don't refuse or delay writes.}
                tls:
                  type: object
                  description: >-
                    Certificates for encrypted connections: set managed, or name Secrets with the keys tls.crt, tls.key
                    and ca.crt. A new cluster without this section gets `managed: true`, which the operator writes here. Members use a renewed
                    certificate without a restart. You can add or change the section in a running cluster. To turn TLS off,
                    replace it with `{managed: false, allowPlaintext: true}`.
                  x-kubernetes-validations:
                    - rule: has(self.managed) || has(self.issuerRef) || has(self.client) || has(self.peer)
                      message: tls needs both client and peer, or managed. For a cluster without TLS, set managed to false
                    - rule: "!(has(self.issuerRef) || (has(self.managed) && self.managed)) || !(has(self.client) || has(self.operator))"
                      message: tls.managed and tls.issuerRef take no Secrets. Remove the Secrets, or set managed to false and remove issuerRef
                    - rule: "!has(self.issuerRef) || !has(self.managed) || self.managed"
                      message: tls.issuerRef needs tls.managed to be true or absent
                    - rule: has(self.client) == has(self.peer)
                      message: tls needs both client and peer
                  properties:
                    managed:
                      type: boolean
                      description: >-
                        The operator makes one CA for clients and one for members, issues the certificates, and
                        renews both. Clients find the CA in ca.crt of the Secret NAME-server-tls.
                    issuerRef:
                      type: object
                      required: [name]
                      description: An issuer of cert-manager, which then issues the managed certificates.
                      properties:
                        name: {type: string, minLength: 1, maxLength: 253, description: Name of the issuer.}
                        kind: {type: string, maxLength: 63, description: Kind of the issuer. The default is Issuer.}
                        group:
                          type: string
                          maxLength: 253
                          description: API group of the issuer. The default is cert-manager.io.
                    certificateLifetimeSeconds:
                      type: integer
                      minimum: 240
                      maximum: 630720000
                      description: How long managed certificates are valid. The default is 90 days.
                    authorityLifetimeSeconds:
                      type: integer
                      minimum: 900
                      maximum: 630720000
                      description: How long the operator's next CAs are valid. The default is 10 years.
                    authorityGeneration:
                      type: integer
                      minimum: 0
                      description: Raise this number to replace the operator's CAs now.
                    allowPlaintext:
                      type: boolean
                      description: >-
                        The client port also serves clients without TLS, which need no certificate. Set it while you
                        move applications to TLS or away from it.
                    overlapSeconds:
                      type: integer
                      minimum: 0
                      maximum: 630720000
                      description: >-
                        How long members serve both the old and new settings in each step, when TLS is turned on or off or
                        gets another CA. The default is 180.
                    client:
                      type: object
                      required: [secretName]
                      description: >-
                        Certificate that members show to clients, and the CA that signs the clients'
                        certificates.
                      properties:
                        secretName: {type: string, minLength: 1, maxLength: 253, description: Name of the Secret.}
                    peer:
                      type: object
                      required: [secretName]
                      description: >-
                        Certificate that members show to each other, and the CA that signs it. Use separate
                        CAs for members and clients, or set hostName.
                      properties:
                        secretName: {type: string, minLength: 1, maxLength: 253, description: Name of the Secret.}
                        hostName:
                          type: string
                          minLength: 1
                          maxLength: 253
                          description: >-
                            A DNS name that is in this certificate and in no client's certificate. Members then accept
                            only peers with this name. By default, they accept any certificate from the CA. Set
                            it if one CA signs the certificates of peers and clients.
                    operator:
                      type: object
                      required: [secretName]
                      description: >-
                        Certificate with which the operator and its snapshot Jobs connect to the members. The default
                        is the certificate in client.
                      properties:
                        secretName: {type: string, minLength: 1, maxLength: 253, description: Name of the Secret.}
                    clientAuth:
                      type: string
                      enum: [Require, None]
                      default: Require
                      description: >-
                        Whether clients need a certificate. The default is Require. With None, turn on authentication
                        to protect the data. With managed certificates and spec.auth, a password is always enough.
                    mode:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Remove it. For a cluster without TLS, set tls.managed to false"}]
                    clientSecretName:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use client.secretName"}]
                    peerSecretName:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use peer.secretName"}]
                    peerHostName:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use peer.hostName"}]
                    operatorSecretName:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use operator.secretName"}]
                auth:
                  type: object
                  description: >-
                    Authentication. Set managed, and the operator takes care of it. If you turn it on yourself, set
                    secretName first, so that the operator can log in.
                  properties:
                    managed:
                      type: boolean
                      description: >-
                        The operator creates the user root, keeps its password in the Secret CLUSTER-root, and turns
                        authentication on. In a new cluster without this field, the operator sets it to true.
                        Going back to false doesn't turn authentication off.
                    secretName:
                      type: string
                      minLength: 1
                      maxLength: 253
                      description: >-
                        Name of a Secret with the keys username and password, for a user that has the role root.
                        With managed, it takes the place of CLUSTER-root.
                service:
                  type: object
                  description: The Service for clients, which has the cluster's name. By default, only pods can reach it.
                  x-kubernetes-validations:
                    - rule: "!has(self.loadBalancerSourceRanges) || (has(self.type) && self.type == 'LoadBalancer')"
                      message: service.loadBalancerSourceRanges needs service.type LoadBalancer
                    - rule: >-
                        !has(self.loadBalancerClass) && !has(self.allocateLoadBalancerNodePorts)
                        || (has(self.type) && self.type == 'LoadBalancer')
                      message: service.loadBalancerClass and service.allocateLoadBalancerNodePorts need service.type LoadBalancer
                    - rule: "!has(self.nodePort) && !has(self.externalTrafficPolicy) || (has(self.type) && self.type != 'ClusterIP')"
                      message: service.nodePort and service.externalTrafficPolicy need service.type NodePort or LoadBalancer
                    - rule: >-
                        !has(oldSelf.loadBalancerClass) || !has(self.type) || self.type != 'LoadBalancer'
                        || (has(self.loadBalancerClass) && self.loadBalancerClass == oldSelf.loadBalancerClass)
                      message: Kubernetes can't change the class of a load balancer. Set service.type to ClusterIP first
                  properties:
                    type:
                      type: string
                      enum: [ClusterIP, NodePort, LoadBalancer]
                      description: >-
                        Type of the Service. The default is ClusterIP. Turn on TLS and authentication before you
                        choose another one.
                    annotations:
                      type: object
                      maxProperties: 32
                      description: Annotations to add to the Service, such as the settings of a load balancer.
                      additionalProperties: {type: string, maxLength: 4096}
                      x-kubernetes-validations:
                        - rule: self.all(k, !k.startsWith('kvcluster.dev/'))
                          message: annotations under kvcluster.dev/ are reserved for the operator
                        - rule: >-
                            self.all(k, k.matches('^([a-zA-Z0-9.-]+/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                          message: service.annotations needs keys such as example.com/name
                    labels:
                      type: object
                      maxProperties: 32
                      description: Labels to add to the Service.
                      additionalProperties: *common-label-value
                      x-kubernetes-validations: *common-label-rules
                    appProtocol:
                      type: string
                      minLength: 1
                      maxLength: 253
                      description: >-
                        The protocol that the client port declares, in the headless Service too. The default is tcp.
                        With grpc or http2, turn off your mesh's retries, or it may apply a write twice.
                    nodePort:
                      type: integer
                      format: int32
                      minimum: 1
                      maximum: 65535
                      description: The port on the nodes. By default, Kubernetes chooses one.
                    externalTrafficPolicy:
                      type: string
                      enum: [Cluster, Local]
                      description: >-
                        As in a Service. The default is Local if networkPolicy.allowedClients is set, because the policy must see the
                        clients' addresses. Otherwise it is Cluster.
                    internalTrafficPolicy:
                      type: string
                      enum: [Cluster, Local]
                      description: As in a Service. The default is Cluster. With Local, pods on nodes without a member can't connect.
                    trafficDistribution:
                      type: string
                      minLength: 1
                      maxLength: 63
                      description: As in a Service, such as PreferClose. It needs Kubernetes 1.31. By default, there is no preference.
                    sessionAffinity:
                      type: string
                      enum: [None, ClientIP]
                      description: As in a Service. The default is None.
                    loadBalancerClass:
                      type: string
                      minLength: 1
                      maxLength: 253
                      description: >-
                        As in a Service. Set it together with the type LoadBalancer: Kubernetes refuses to add or change it later. The
                        default is the cloud's load balancer.
                    allocateLoadBalancerNodePorts:
                      type: boolean
                      description: As in a Service. The default is true.
                    extraNames:
                      type: array
                      maxItems: 32
                      description: >-
                        Host names and IP addresses by which clients reach the Service from outside. A managed
                        certificate has them too. There are none by default.
                      x-kubernetes-list-type: set
                      items:
                        type: string
                        maxLength: 253
                        x-kubernetes-validations:
                          # isIP and isCIDR need Kubernetes 1.31. The operator checks the rest of an IPv6 address.
                          - rule: >-
                              (self + '.').matches('^((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])[.]){4}$')
                              || self.matches('^([0-9a-fA-F]{0,4}:){2,8}([0-9a-fA-F]{0,4}|[0-9.]{7,15})$')
                              || self.matches('^([*][.])?([a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?[.])*[a-z]([-a-z0-9]{0,61}[a-z0-9])?$')
                            message: service.extraNames takes IP addresses and host names in lower case, without a port
                    loadBalancerSourceRanges:
                      type: array
                      maxItems: 64
                      description: >-
                        The addresses that the load balancer lets in, such as 10.0.0.0/8. By default, it lets in all. If
                        networkPolicy.allowedClients is set, these ranges are added to it.
                      x-kubernetes-list-type: set
                      items:
                        type: string
                        maxLength: 49
                        format: cidr # the operator checks that no host bits are set
                networkPolicy:
                  type: object
                  default: {}
                  description: The NetworkPolicy that protects the members.
                  x-kubernetes-validations:
                    - rule: '!has(self.allowedClients) || !has(self.enabled) || self.enabled'
                      message: networkPolicy.allowedClients has no effect unless networkPolicy.enabled is true
                    - rule: '!has(self.allowedScrapers) || has(self.allowedClients)'
                      message: networkPolicy.allowedScrapers needs networkPolicy.allowedClients
                  properties:
                    enabled:
                      type: boolean
                      default: true
                      description: >-
                        Whether the operator may create a NetworkPolicy, which lets only members connect to the peer
                        port, 2380. The default is true. Without allowedClients, it leaves other ports open, and exists
                        only while no other policy limits connections to the members. It has no effect if the
                        Kubernetes network ignores NetworkPolicies.
                    allowedClients:
                      type: array
                      maxItems: 64
                      description: >-
                        Who may connect to the client port, 2379, as in the field from of a NetworkPolicy. This has an
                        effect only if the network plugin enforces policies; by default, AKS, EKS and GKE Standard don't. The
                        members, the operator, snapshot Jobs and the namespaces in grants are always on the list. Others
                        get in only if another policy allows it. By default, the namespace's own policies decide alone.
                      items: &network-peer
                        type: object
                        x-kubernetes-validations:
                          - rule: has(self.ipBlock) != (has(self.podSelector) || has(self.namespaceSelector))
                            message: an entry needs either ipBlock, or one or both of podSelector and namespaceSelector
                        properties:
                          podSelector:
                            type: object
                            description: >-
                              Pods with these labels; {} means all. Without namespaceSelector, they must be in the
                              cluster's namespace.
                            properties: &selector
                              matchLabels:
                                type: object
                                maxProperties: 32
                                description: Labels that must have these values.
                                additionalProperties: &label-value
                                  type: string
                                  maxLength: 63
                                  pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'
                              matchExpressions:
                                type: array
                                maxItems: 32
                                description: Conditions that the labels must meet.
                                items:
                                  type: object
                                  required: [key, operator]
                                  x-kubernetes-validations:
                                    - rule: >-
                                        (self.operator == 'In' || self.operator == 'NotIn')
                                        == (has(self.values) && size(self.values) > 0)
                                      message: In and NotIn need values; Exists and DoesNotExist take none
                                  properties:
                                    key: {type: string, minLength: 1, maxLength: 317, description: Name of the label.}
                                    operator:
                                      type: string
                                      enum: [In, NotIn, Exists, DoesNotExist]
                                      description: How the label is compared.
                                    values:
                                      type: array
                                      maxItems: 64
                                      description: Values for In and NotIn.
                                      items: *label-value
                          namespaceSelector:
                            type: object
                            description: Pods in the namespaces with these labels; {} means all.
                            properties: *selector
                          ipBlock:
                            type: object
                            required: [cidr]
                            description: A range of addresses, for clients outside Kubernetes.
                            properties:
                              cidr: &cidr
                                type: string
                                maxLength: 49
                                format: cidr
                                description: The range, such as 10.0.0.0/24.
                              except:
                                type: array
                                maxItems: 32
                                description: Parts of the range that are not allowed.
                                items: *cidr
                    allowedScrapers:
                      type: array
                      maxItems: 64
                      description: >-
                        Who may connect to the metrics port, 2381, in the same form as allowedClients. It needs
                        allowedClients. The default is then nobody.
                      items: *network-peer
                grants:
                  type: array
                  maxItems: 128
                  description: >-
                    The other namespaces whose KVUsers may use this cluster. By default, there are none. A namespace
                    gets the grant that names it, or else the first that selects it. A change restarts no member.
                  x-kubernetes-validations:
                    - rule: >-
                        self.all(a, !has(a.__namespace__)
                        || self.exists_one(b, has(b.__namespace__) && b.__namespace__ == a.__namespace__))
                      message: a namespace can be named in only one grant
                  items:
                    type: object
                    description: One grant. Set namespace or namespaceSelector.
                    x-kubernetes-validations:
                      - rule: has(self.__namespace__) != has(self.namespaceSelector)
                        message: exactly one of namespace and namespaceSelector must be set
                      - rule: "!has(self.namespaceSelector) || !has(self.prefix) || self.prefix.contains('{namespace}')"
                        message: with namespaceSelector, prefix must contain {namespace}, or the namespaces would share their keys
                    properties:
                      namespace:
                        type: string
                        maxLength: 63
                        pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                        description: Name of one namespace.
                      namespaceSelector:
                        type: object
                        description: The namespaces with these labels; {} means all. The operator needs the right to get them.
                        properties: *selector
                      prefix:
                        type: string
                        maxLength: 128
                        description: >-
                          The namespace's users get only keys that begin with this text. `{namespace}` stands for its
                          name. The default is `/{namespace}/`.
                        x-kubernetes-validations:
                          - rule: self.endsWith('/')
                            message: prefix must end with a slash, or /shop would include /shop2
                          - rule: self.matches('^[A-Za-z0-9_./:@=+-]*([{]namespace[}][A-Za-z0-9_./:@=+-]*)?$')
                            message: "prefix may have letters, digits, the characters _./:@=+- and one {namespace}"
                      quota:
                        type: object
                        description: Limits for each namespace's prefix. For what you leave out, a wildcard in quotas still holds.
                        properties:
                          maxKeys: *max-keys
                          maxBytes: *max-bytes
                          maxBytesPerSecond: *max-rate
                backup:
                  type: object
                  required: [target]
                  description: >-
                    Scheduled backups, which run in the pod NAME-archiver-0. By default, there are none. Removing this
                    section, or the cluster, deletes no backup.
                  x-kubernetes-validations:
                    - rule: "!has(self.autoRestore) || !self.autoRestore || (has(self.continuous) && self.continuous)"
                      fieldPath: .autoRestore
                      message: "autoRestore needs continuous: only such an archive shows whether its cluster still runs"
                  properties:
                    autoRestore:
                      type: boolean
                      description: >-
                        If the cluster has no volumes, it restores the newest timeline of its namespace and name in the
                        target, at a higher revision. It begins empty only if there is none. The default is false.
                    ignoredArchives:
                      type: array
                      maxItems: 100
                      description: >-
                        Archives of former clusters of this name that autoRestore leaves out, and that cause no warning.
                        By default, all count.
                      items:
                        type: string
                        maxLength: 400
                        pattern: '^\w[\w.-]*(/generation-[1-9]\d*)?$'
                        description: CLUSTERID or CLUSTERID/generation-N, as the status names it.
                    schedule:
                      type: string
                      maxLength: 100
                      description: >-
                        When to take a snapshot: five cron fields, or @hourly, @daily, @weekly or @monthly. The default is
                        @daily, at midnight. The first snapshot is taken at once, and a missed one is caught up once.
                      x-kubernetes-validations: &cron
                        - rule: >-
                            self.matches('^@(hourly|daily|midnight|weekly|monthly)$')
                            || self.matches(r'^((\*|\w+(-\w+)?)(/[1-9]\d?)?(,| +))+(\*|\w+(-\w+)?)(/[1-9]\d?)?$')
                            && self.matches(r'^\S+( +\S+){4}$')
                            && self.matches(r'(?i)^(\S+ +){0}((\*|\b[0-5]?\d\b)(/\d+)?[,-]?)+( |$)')
                            && self.matches(r'(?i)^(\S+ +){1}((\*|\b([01]?\d|2[0-3])\b)(/\d+)?[,-]?)+( |$)')
                            && self.matches(r'(?i)^(\S+ +){2}((\*|\b(0?[1-9]|[12]\d|3[01])\b)(/\d+)?[,-]?)+( |$)')
                            && self.matches(r'(?i)^(\S+ +){3}((\*|\b(0?[1-9]|1[0-2]|jan|feb|ma[ry]|apr|ju[nl]|aug|sep|oct|nov|dec)\b)(/\d+)?[,-]?)+( |$)')
                            && self.matches(r'(?i)^(\S+ +){4}((\*|\b([0-7]|sun|mon|tue|wed|thu|fri|sat)\b)(/\d+)?[,-]?)+( |$)')
                          message: >-
                            must be minute, hour, day of month, month and day of week, such as "0 3 * * *", or @hourly, @daily,
                            @weekly or @monthly
                        - rule: >-
                            !self.matches(r'(?i)^\S+ +\S+ +(3[01] +(0?2|feb)|31 +(0?[469]|11|apr|jun|sep|nov)) ')
                          message: that month has no such day
                        - rule: >-
                            self.findAll('[0-9]{1,2}-[0-9]{1,2}', 20).all(range, int(range.find('^[0-9]+')) <= int(range.find('[0-9]+$')))
                          message: a range must begin with its lower end
                        - rule: >-
                            self.lowerAscii().findAll('[a-z]{3}-[a-z]{3}', 20).all(range,
                            'jan feb mar apr may jun jul aug sep oct nov dec sun mon tue wed thu fri sat'.indexOf(range.find('^...'))
                            <= 'jan feb mar apr may jun jul aug sep oct nov dec sun mon tue wed thu fri sat'.indexOf(range.find('...$')))
                          message: a range must begin with its lower end; weeks begin on Sunday
                    timeZone:
                      type: string
                      maxLength: 64
                      description: Time zone of the schedules, such as Europe/Berlin. The default is UTC.
                      x-kubernetes-validations:
                        - rule: >-
                            self.matches('^[A-Z][A-Za-z0-9_+/-]*$') && self != 'Local'
                            && timestamp('2026-01-01T00:00:00Z').getHours(self) >= 0
                          message: must be a time zone such as Europe/Berlin
                    continuous:
                      type: boolean
                      description: >-
                        Whether every change between the snapshots is archived too, so that any time or revision can be
                        restored. The default is false.
                    retention:
                      type: object
                      description: >-
                        Which backups to keep. With both limits, a backup stays while either of them keeps it. By default,
                        nothing is deleted.
                      properties:
                        count:
                          type: integer
                          format: int32
                          minimum: 1
                          description: Keep this many snapshots, and the changes since the oldest of them.
                        days:
                          type: integer
                          format: int32
                          minimum: 1
                          description: Keep what is needed to go back this many days.
                    proof:
                      type: object
                      description: Backup verification restores the latest backup separately, and compares its hash with the cluster's.
                      properties:
                        enabled:
                          type: boolean
                          description: Whether backups are verified. The default is true.
                        schedule:
                          type: string
                          maxLength: 100
                          description: Verification schedule, in the format of backup.schedule. The default is after each snapshot.
                          x-kubernetes-validations: *cron
                        storageClassName:
                          type: string
                          minLength: 1
                          maxLength: 253
                          description: >-
                            Verification uses a volume of this class, with twice storage.size. By default, it uses the
                            disk of the pod's node.
                    target:
                      type: object
                      description: >-
                        Where to store the backups. They are in the folder NAMESPACE/NAME/CLUSTERID there. Set pvc, s3, gcs
                        or azure.
                      x-kubernetes-validations:
                        - rule: "[has(self.pvc), has(self.s3), has(self.gcs), has(self.azure)].exists_one(x, x)"
                          message: exactly one of pvc, s3, gcs and azure must be set
                      properties:
                        pvc: &pvcFolder
                          type: object
                          required: [claimName]
                          description: A volume.
                          properties:
                            claimName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: Name of the PersistentVolumeClaim. It must exist.
                            path:
                              type: string
                              maxLength: 256
                              pattern: '^[A-Za-z0-9_.][A-Za-z0-9_./-]*$'
                              description: Folder on the volume. The default is the top folder.
                              x-kubernetes-validations:
                                - rule: self.split('/').all(part, part != '..')
                                  message: path must not contain '..'
                        s3: &s3Folder
                          type: object
                          required: [bucket]
                          description: A bucket in S3 or a compatible store.
                          properties:
                            bucket: {type: string, minLength: 1, maxLength: 255, description: Name of the bucket.}
                            prefix: &prefix
                              type: string
                              maxLength: 512
                              description: Folder in the bucket. The default is the top folder.
                              x-kubernetes-validations:
                                - rule: "!('/' + self + '/').contains('/../')"
                                  message: must not contain '..'
                            endpoint:
                              type: string
                              maxLength: 512
                              pattern: '^https?://.+$'
                              description: URL of the store. The default is Amazon S3.
                            region:
                              type: string
                              maxLength: 64
                              description: Region of the bucket. The default is us-east-1.
                            credentialsSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Without it,
                                the pod's service account needs an AWS role.
                            caSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                            proxySecretName: &proxy
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose key HTTPS_PROXY has the URL of a proxy for the store. It may also have
                                HTTP_PROXY and NO_PROXY.
                            addressingStyle:
                              type: string
                              enum: [Auto, Path, Virtual]
                              default: Auto
                              description: >-
                                Whether the bucket's name is in the URL's path or in its host name (Virtual). With Auto,
                                the default, the client chooses. Many S3-compatible stores need Path.
                        gcs: &gcsFolder
                          type: object
                          required: [bucket]
                          description: A bucket in Google Cloud Storage.
                          properties:
                            bucket: {type: string, minLength: 1, maxLength: 255, description: Name of the bucket.}
                            prefix: *prefix
                            endpoint:
                              type: string
                              maxLength: 512
                              pattern: '^https?://.+$'
                              description: URL of the store. The default is the cloud's own.
                            credentialsSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret with the key GOOGLE_SERVICE_ACCOUNT_KEY. Without it, the pod's
                                service account needs access.
                            caSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                            proxySecretName: *proxy
                        azure: &azureFolder
                          type: object
                          required: [account, container]
                          description: A container in Azure Blob Storage.
                          properties:
                            account:
                              type: string
                              pattern: '^[a-z0-9]{3,24}$'
                              description: Name of the storage account.
                            container: {type: string, minLength: 1, maxLength: 63, description: Name of the container.}
                            prefix: *prefix
                            endpoint:
                              type: string
                              maxLength: 512
                              pattern: '^https?://.+$'
                              description: URL of the store. The default is the cloud's own.
                            credentialsSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret with the key AZURE_STORAGE_ACCOUNT_KEY. Without it, the pod's
                                service account needs access.
                            caSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                            proxySecretName: *proxy
                        encryption:
                          type: object
                          required: [secretName]
                          description: Encrypts the backups with age. By default, they are not encrypted.
                          properties:
                            secretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose entry "key" has keys from age-keygen. Verification needs the secret key.
                    resources:
                      type: object
                      description: Resources of the pod's container. By default, they are derived from those of the members.
                      properties:
                        requests:
                          type: object
                          description: What the container needs.
                          additionalProperties:
                            x-kubernetes-int-or-string: true
                            anyOf: [{type: integer}, {type: string}]
                            pattern: '^[0-9]+([.][0-9]+)?([KMGTPE]i|[mkMGTPE]|[eE][0-9]+)?$'
                        limits:
                          type: object
                          description: What the container may use at most.
                          additionalProperties:
                            x-kubernetes-int-or-string: true
                            anyOf: [{type: integer}, {type: string}]
                            pattern: '^[0-9]+([.][0-9]+)?([KMGTPE]i|[mkMGTPE]|[eE][0-9]+)?$'
                    podTemplate:
                      type: object
                      description: >-
                        The archiver's service account, labels and annotations. Snapshots and restores that use the same
                        bucket or volume get them too.
                      properties:
                        metadata:
                          type: object
                          description: Labels and annotations.
                          properties:
                            labels:
                              type: object
                              maxProperties: 64
                              description: More labels for the pod.
                              x-kubernetes-validations:
                                - rule: self.all(key, !key.startsWith('kvcluster.dev/') && !key.startsWith('app.kubernetes.io/'))
                                  message: the operator sets the labels kvcluster.dev/* and app.kubernetes.io/*
                              additionalProperties: {type: string}
                            annotations:
                              type: object
                              maxProperties: 64
                              description: More annotations for the pod.
                              x-kubernetes-validations:
                                - rule: self.all(key, !key.startsWith('kvcluster.dev/'))
                                  message: the operator sets the annotations kvcluster.dev/*
                              additionalProperties: {type: string}
                        spec:
                          type: object
                          description: Settings of the pod.
                          properties:
                            serviceAccountName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                The pod's service account, for example one with a role in the cloud. The default is
                                the namespace's default.
                follow:
                  type: object
                  required: [endpoints]
                  description: >-
                    Makes a new cluster a copy of a running etcd or KVCluster, its source, and keeps it up to date at the
                    same revisions until it is promoted. The replicator runs in the pod NAME-follower-0. You can remove this section
                    after the switchover.
                  x-kubernetes-validations:
                    - rule: "!has(self.tls) || self.endpoints.all(url, url.startsWith('https:'))"
                      message: with tls, the endpoints must begin with https
                  properties:
                    endpoints:
                      type: array
                      minItems: 1
                      maxItems: 16
                      description: Client URLs of the source, such as https://etcd-0.example.com:2379.
                      x-kubernetes-validations:
                        - rule: self.all(url, url.startsWith('https:')) || self.all(url, url.startsWith('http:'))
                          message: must be all http or all https
                      items:
                        type: string
                        maxLength: 300
                        x-kubernetes-validations:
                          - rule: >-
                              self.matches(r'^https?://([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\]):[1-9][0-9]{0,4}/?$')
                              && int(self.find('[0-9]+/?$').find('[0-9]+')) <= 65535
                            message: must be a URL with a port, such as https://etcd.example.com:2379
                    tls:
                      type: object
                      required: [secretName]
                      description: Certificates for the source. By default, public CAs are trusted.
                      properties:
                        secretName:
                          type: string
                          minLength: 1
                          maxLength: 253
                          description: >-
                            Name of a Secret with the source's CA in ca.crt, and a client certificate in tls.crt
                            and tls.key if the source asks for one.
                    auth:
                      type: object
                      required: [secretName]
                      description: The login, if the source has authentication on. It needs spec.auth.
                      properties:
                        secretName:
                          type: string
                          minLength: 1
                          maxLength: 253
                          description: >-
                            Name of a Secret with the keys username and password, for a user of the source that has the
                            role root. With spec.auth.managed, it must be root itself.
                    passOn:
                      type: boolean
                      description: >-
                        Whether writes and linearizable reads are forwarded to the source, so that clients can move over before the
                        switchover. The default is true. Set false for a standby, which then serves reads without its
                        source. If the source has authentication on, writes are refused until the switchover.
                    promote:
                      type: string
                      enum: [Switch, Force]
                      description: >-
                        Starts a switchover, once the cluster follows. Switch fences the source against writes and compares both
                        sides first. Force doesn't touch the source, and loses the writes that have not arrived.
                    replaceCopyAt:
                      type: integer
                      format: int64
                      minimum: 1
                      description: >-
                        If status.follow.revision has this value, the cluster's data is replaced although the source is not
                        verified to be the same. Keys that the source lacks are lost.
                    maxPauseSeconds:
                      type: integer
                      format: int32
                      minimum: 1
                      maximum: 600
                      description: A switchover is refused if it would stop writes for longer. The default is 5.
                    skipHashCheck:
                      type: boolean
                      description: Whether a switchover goes ahead without comparing both sides. The default is false.
                    resources:
                      type: object
                      description: Resources of the replicator. By default, they are derived from those of the members.
                      properties:
                        requests:
                          type: object
                          description: What the container needs.
                          additionalProperties:
                            x-kubernetes-int-or-string: true
                            anyOf: [{type: integer}, {type: string}]
                            pattern: '^[0-9]+([.][0-9]+)?([KMGTPE]i|[mkMGTPE]|[eE][0-9]+)?$'
                        limits:
                          type: object
                          description: What the container may use at most.
                          additionalProperties:
                            x-kubernetes-int-or-string: true
                            anyOf: [{type: integer}, {type: string}]
                            pattern: '^[0-9]+([.][0-9]+)?([KMGTPE]i|[mkMGTPE]|[eE][0-9]+)?$'
                    podTemplate:
                      type: object
                      description: Additions to the replicator's pod.
                      properties:
                        metadata:
                          type: object
                          description: Labels and annotations.
                          properties:
                            labels:
                              type: object
                              maxProperties: 64
                              description: More labels for the pod.
                              x-kubernetes-validations:
                                - rule: self.all(key, !key.startsWith('kvcluster.dev/') && !key.startsWith('app.kubernetes.io/'))
                                  message: the operator sets the labels kvcluster.dev/* and app.kubernetes.io/*
                              additionalProperties: {type: string}
                            annotations:
                              type: object
                              maxProperties: 64
                              description: More annotations for the pod.
                              x-kubernetes-validations:
                                - rule: self.all(key, !key.startsWith('kvcluster.dev/'))
                                  message: the operator sets the annotations kvcluster.dev/*
                              additionalProperties: {type: string}
                bootstrap:
                  type: object
                  required: [restore]
                  description: >-
                    What the cluster begins with. By default, it begins empty. You can change this while the
                    restore fails or can't start, and remove it once the restore has finished or failed.
                  properties:
                    restore:
                      type: object
                      description: The backup that the cluster begins with. Set snapshotRef, source or archive.
                      x-kubernetes-validations:
                        - rule: "[has(self.snapshotRef), has(self.source), has(self.archive)].exists_one(x, x)"
                          message: exactly one of snapshotRef and source must be set, or archive alone
                        - rule: has(self.archive) || !(has(self.time) || has(self.revision))
                          message: time and revision need archive
                        - rule: "!(has(self.time) && has(self.revision))"
                          message: set time or revision, not both
                      properties:
                        snapshotRef:
                          type: object
                          required: [name]
                          description: >-
                            A KVSnapshot in the same namespace. The cluster waits until the KVSnapshot has succeeded.
                          properties:
                            name: {type: string, minLength: 1, maxLength: 253, description: Name of the KVSnapshot.}
                        source:
                          type: object
                          description: The file of a snapshot, if its KVSnapshot is gone. Set pvc, s3, gcs or azure.
                          x-kubernetes-validations:
                            - rule: "[has(self.pvc), has(self.s3), has(self.gcs), has(self.azure)].exists_one(x, x)"
                              message: exactly one of pvc, s3, gcs and azure must be set
                          properties:
                            sha256:
                              type: string
                              pattern: '^[0-9a-f]{64}$'
                              description: >-
                                SHA-256 checksum that the file must have, in hexadecimal. The default is the one that
                                the operator has stored next to the file.
                            pvc:
                              type: object
                              required: [claimName, path]
                              description: A file on a volume.
                              properties:
                                claimName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: Name of the PersistentVolumeClaim.
                                path:
                                  type: string
                                  minLength: 1
                                  maxLength: 512
                                  pattern: '^[A-Za-z0-9_.][A-Za-z0-9_./-]*$'
                                  description: Path of the file on the volume, without a slash at the beginning.
                                  x-kubernetes-validations:
                                    - rule: self.split('/').all(part, part != '..')
                                      message: path must not contain '..'
                            s3:
                              type: object
                              required: [bucket, key]
                              description: An object in S3 or a compatible store.
                              properties:
                                bucket: {type: string, minLength: 1, maxLength: 255, description: Name of the bucket.}
                                key:
                                  type: string
                                  minLength: 1
                                  maxLength: 1024
                                  description: Key of the object in the bucket.
                                endpoint:
                                  type: string
                                  maxLength: 512
                                  pattern: '^https?://.+$'
                                  description: URL of the store. The default is Amazon S3.
                                region:
                                  type: string
                                  maxLength: 64
                                  description: Region of the bucket. The default is us-east-1.
                                credentialsSecretName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: >-
                                    Name of a Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
                                    Without it, the pod's service account needs an AWS role.
                                caSecretName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: >-
                                    Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                                proxySecretName: *proxy
                                addressingStyle:
                                  type: string
                                  enum: [Auto, Path, Virtual]
                                  default: Auto
                                  description: >-
                                    Whether the bucket's name is in the URL's path or in its host name (Virtual). With
                                    Auto, the default, the client chooses. Many S3-compatible stores need Path.
                            gcs:
                              type: object
                              required: [bucket, key]
                              description: An object in Google Cloud Storage.
                              properties:
                                bucket: {type: string, minLength: 1, maxLength: 255, description: Name of the bucket.}
                                key: {type: string, minLength: 1, maxLength: 1024, description: Name of the file.}
                                endpoint:
                                  type: string
                                  maxLength: 512
                                  pattern: '^https?://.+$'
                                  description: URL of the store. The default is the cloud's own.
                                credentialsSecretName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: >-
                                    Name of a Secret with the key GOOGLE_SERVICE_ACCOUNT_KEY. Without it, the pod's
                                    service account needs access.
                                caSecretName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: >-
                                    Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                                proxySecretName: *proxy
                            azure:
                              type: object
                              required: [account, container, key]
                              description: A blob in Azure Blob Storage.
                              properties:
                                account:
                                  type: string
                                  pattern: '^[a-z0-9]{3,24}$'
                                  description: Name of the storage account.
                                container: {type: string, minLength: 1, maxLength: 63, description: Name of the container.}
                                key: {type: string, minLength: 1, maxLength: 1024, description: Name of the file.}
                                endpoint:
                                  type: string
                                  maxLength: 512
                                  pattern: '^https?://.+$'
                                  description: URL of the store. The default is the cloud's own.
                                credentialsSecretName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: >-
                                    Name of a Secret with the key AZURE_STORAGE_ACCOUNT_KEY. Without it, the pod's
                                    service account needs access.
                                caSecretName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: >-
                                    Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                                proxySecretName: *proxy
                            encryption:
                              type: object
                              required: [secretName]
                              description: Needed if the file is encrypted.
                              properties:
                                secretName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: >-
                                    Name of a Secret whose entry "key" has a key from age-keygen.
                        archive:
                          type: object
                          description: >-
                            Backups that spec.backup or kvctl backup has made. Set pvc, s3, gcs or azure, and encryption, as in
                            backup.target.
                          x-kubernetes-validations:
                            - rule: "[has(self.pvc), has(self.s3), has(self.gcs), has(self.azure)].exists_one(x, x)"
                              message: exactly one of pvc, s3, gcs and azure must be set
                          properties:
                            folder:
                              type: string
                              minLength: 1
                              maxLength: 512
                              x-kubernetes-validations:
                                - rule: "!('/' + self + '/').contains('/../')"
                                  message: must not contain '..'
                              description: >-
                                NAMESPACE/NAME of the cluster that made the backups; the default is this cluster's. If several
                                clusters had that name, add /CLUSTERID. For an archive of kvctl, name its folder.
                                Add /generation-N to choose one of a cluster's timelines.
                            pvc: *pvcFolder
                            s3: *s3Folder
                            gcs: *gcsFolder
                            azure: *azureFolder
                            encryption:
                              type: object
                              required: [secretName]
                              description: Needed if the backups are encrypted.
                              properties:
                                secretName:
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                  description: Name of a Secret whose entry "key" has a key from age-keygen.
                        time:
                          type: string
                          format: date-time
                          pattern: '^.{10}T.+(Z|[+-][0-9]{2}:[0-9]{2})$'
                          description: >-
                            With archive: restore the state at this time, such as 2026-05-04T14:02:00Z. The default is the
                            latest state.
                        revision:
                          type: integer
                          format: int64
                          minimum: 1
                          description: "With archive: restore this revision, instead of a time."
                        allowEarlierUsers:
                          type: boolean
                          description: >-
                            With archive: if the users of that point are unknown, take earlier ones, whose access may have
                            been revoked. The default is false.
                        bumpRevision:
                          type: integer
                          format: int64
                          minimum: 0
                          maximum: 1000000000000000
                          description: >-
                            Raises the revision by this much, and marks it as compacted, so that clients which remember a
                            revision read everything again. The default is a billion or more. 0 keeps the history, but uses
                            revisions again.
                        serviceAccountName:
                          type: string
                          minLength: 1
                          maxLength: 253
                          description: >-
                            Service account of the pod that restores, for example one with a role in the cloud.
                            The first member is restarted without it afterwards. The default is the members' own, or the
                            archiver's if the source is in the bucket of spec.backup.
                        podMetadata:
                          type: object
                          description: Labels and annotations that the pod has only while it restores.
                          properties:
                            labels:
                              type: object
                              maxProperties: 64
                              description: More labels for the pod, such as the one for Azure's Workload Identity.
                              additionalProperties: {type: string}
                            annotations:
                              type: object
                              maxProperties: 64
                              description: More annotations for the pod.
                              additionalProperties: {type: string}
                repair:
                  type: object
                  default: {}
                  description: What the operator does about members that have lost their data.
                  properties:
                    mode:
                      type: string
                      enum: [Automatic, Manual]
                      default: Automatic
                      description: >-
                        With Automatic, the default, the operator replaces a member whose data is lost or damaged.
                        With Manual, it only reports the member. You can then replace it with the annotation
                        kvcluster.dev/replace-member=POD.
                    lostNodeTimeoutSeconds:
                      type: integer
                      format: int64
                      minimum: 300
                      description: >-
                        How many seconds a member's node may be lost before the operator deletes the member's volume
                        and replaces the member on another node. A deleted Node counts as lost while no node with room
                        can mount that volume. The minimum is 300. By default, the operator waits without a limit.
                    lostNodeTimeout:
                      type: string
                      x-kubernetes-validations: [{rule: "false", message: "this field is gone. Use lostNodeTimeoutSeconds"}]
                upgrade:
                  type: object
                  description: What the operator does when the members' image changes.
                  properties:
                    forceVersion:
                      type: string
                      maxLength: 128
                      pattern: '^([A-Za-z0-9_][A-Za-z0-9_.-]*|sha256:[0-9a-f]{64})$'
                      description: >-
                        A tag, or the digest of an image without a tag. The operator changes to this version
                        without its checks, and doesn't roll back if it fails. By default, it checks every version.
                    snapshotTarget:
                      type: object
                      description: >-
                        Where to store a snapshot before the first pod is upgraded, like the target of a KVSnapshot.
                        By default, no snapshot is taken.
                      x-kubernetes-validations:
                        - rule: "[has(self.pvc), has(self.s3), has(self.gcs), has(self.azure)].exists_one(x, x)"
                          message: exactly one of pvc, s3, gcs and azure must be set
                      properties:
                        pvc:
                          type: object
                          required: [claimName]
                          description: A volume.
                          properties:
                            claimName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: Name of the PersistentVolumeClaim. It must exist.
                            path:
                              type: string
                              maxLength: 256
                              pattern: '^[A-Za-z0-9_.][A-Za-z0-9_./-]*$'
                              description: Folder on the volume. The default is the top folder.
                              x-kubernetes-validations:
                                - rule: self.split('/').all(part, part != '..')
                                  message: path must not contain '..'
                        s3:
                          type: object
                          required: [bucket]
                          description: A bucket in S3 or a compatible store.
                          properties:
                            bucket: {type: string, minLength: 1, maxLength: 255, description: Name of the bucket.}
                            prefix:
                              type: string
                              maxLength: 512
                              description: >-
                                Text to put in front of the object's key, with a slash in between. The default is nothing.
                            endpoint:
                              type: string
                              maxLength: 512
                              pattern: '^https?://.+$'
                              description: URL of the store. The default is Amazon S3.
                            region:
                              type: string
                              maxLength: 64
                              description: Region of the bucket. The default is us-east-1.
                            credentialsSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Without it,
                                the pod's service account needs an AWS role.
                            caSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                            proxySecretName: *proxy
                            addressingStyle:
                              type: string
                              enum: [Auto, Path, Virtual]
                              default: Auto
                              description: >-
                                Whether the bucket's name is in the URL's path or in its host name (Virtual). With Auto,
                                the default, the client chooses. Many S3-compatible stores need Path.
                        gcs:
                          type: object
                          required: [bucket]
                          description: A bucket in Google Cloud Storage.
                          properties:
                            bucket: {type: string, minLength: 1, maxLength: 255, description: Name of the bucket.}
                            prefix: {type: string, maxLength: 512, description: Folder to put the file in.}
                            endpoint:
                              type: string
                              maxLength: 512
                              pattern: '^https?://.+$'
                              description: URL of the store. The default is the cloud's own.
                            credentialsSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret with the key GOOGLE_SERVICE_ACCOUNT_KEY. Without it, the pod's
                                service account needs access.
                            caSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                            proxySecretName: *proxy
                        azure:
                          type: object
                          required: [account, container]
                          description: A container in Azure Blob Storage.
                          properties:
                            account:
                              type: string
                              pattern: '^[a-z0-9]{3,24}$'
                              description: Name of the storage account.
                            container: {type: string, minLength: 1, maxLength: 63, description: Name of the container.}
                            prefix: {type: string, maxLength: 512, description: Folder to put the file in.}
                            endpoint:
                              type: string
                              maxLength: 512
                              pattern: '^https?://.+$'
                              description: URL of the store. The default is the cloud's own.
                            credentialsSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret with the key AZURE_STORAGE_ACCOUNT_KEY. Without it, the pod's
                                service account needs access.
                            caSecretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose key ca.crt has the private CA of the store's certificate.
                            proxySecretName: *proxy
                        encryption:
                          type: object
                          required: [secretName]
                          description: Encrypts the file with age. The default is the key of the cluster's backups, if any.
                          properties:
                            secretName:
                              type: string
                              minLength: 1
                              maxLength: 253
                              description: >-
                                Name of a Secret whose entry "key" has a key from age-keygen. The public key is
                                enough to take a snapshot, but not to restore it.
                        compression:
                          type: string
                          enum: [None, Zstd]
                          description: How to compress the file. The default is None.
                hibernated:
                  type: boolean
                  description: >-
                    Whether all pods are stopped. The volumes and the number of members stay. The default is false.
                paused:
                  type: boolean
                  default: false
                  description: >-
                    Whether the operator leaves the cluster unchanged and only updates its status. The default is
                    false.
                progressDeadlineSeconds:
                  type: integer
                  format: int32
                  default: 600
                  minimum: 60
                  maximum: 86400
                  description: >-
                    How many seconds one step of a change may take before the operator reports DeadlineExceeded. The
                    default is 600. A new member may need longer to copy the data.
            status:
              type: object
              default: {observedGeneration: -1} # Helm and Flux take an object without a status for ready.
              description: What the operator saw last. It can rebuild all of this.
              properties:
                observedGeneration:
                  type: integer
                  format: int64
                  description: metadata.generation of the spec that this status describes.
                settledGeneration:
                  type: integer
                  format: int64
                  description: >-
                    The last generation that was rolled out: it was Ready, paused or hibernated, or it met only a
                    pre-existing problem. The health check for Flux waits for this.
                olderProblem:
                  type: string
                  description: Ready's reason before the last edit, if that was a problem. Removed once the edit is rolled out.
                checkTime:
                  type: string
                  format: date-time
                  description: >-
                    When the operator last confirmed this status. It does so with each change, and otherwise every five
                    minutes. Treat a status that is older than seven minutes as unknown.
                advice:
                  type: object
                  description: The request that the conditions suggest, for programs. The operator doesn't act on it.
                  properties:
                    recoverFrom:
                      type: string
                      description: After the loss of the quorum, the best member for kvcluster.dev/recover-from.
                    appliedEntries:
                      type: object
                      additionalProperties: {type: integer, format: int64}
                      description: With recoverFrom, the number of log entries that each answering member has applied.
                    adoptVolumes:
                      type: string
                      description: The value for kvcluster.dev/adopt-volumes, if an earlier cluster has left volumes.
                    mayBeCopied:
                      type: boolean
                      description: These volumes may be copies from another namespace, which must be detached instead.
                    otherRemedies:
                      type: array
                      description: The commands that other conditions suggest, with the same fields as remedies.
                      items:
                        type: object
                        properties:
                          purpose: {type: string, description: "When to run the command, or what for."}
                          command: {type: string, description: A command for kubectl.}
                          outcome: {type: string, description: What the cluster serves afterwards.}
                    remedies:
                      type: array
                      description: The commands that the condition Ready suggests. They are alternatives, the safest first.
                      items:
                        type: object
                        properties:
                          purpose:
                            type: string
                            description: When to run the command, or what for.
                          command:
                            type: string
                            description: A command for kubectl. It needs no plugin.
                          outcome:
                            type: string
                            description: >-
                              What the cluster serves afterwards: KeepsData, MayLoseWrites, RestoresBackup, CopiesSource or
                              Empty.
                operatorLease:
                  type: string
                  description: Namespace and name of the Lease that this operator renews while it runs.
                survives:
                  type: string
                  enum: [Zone, Node, Nothing, Unknown]
                  description: The cluster keeps its quorum if it loses any one of these.
                writesAtRisk:
                  type: string
                  description: >-
                    The writes that spec.backup couldn't restore if the volumes were lost now: All, Unknown, or
                    backup.atRiskSeconds as text.
                replicas: {type: integer, format: int32, description: Number of pods.}
                readyReplicas: {type: integer, format: int32, description: Number of pods that are ready.}
                voters: {type: integer, format: int32, description: Number of members that vote.}
                learners:
                  type: integer
                  format: int32
                  description: Number of members that are still copying the data. They can't vote yet.
                readers:
                  type: object
                  description: The members that never vote. The other counts and the list of members leave them out.
                  properties:
                    replicas: {type: integer, format: int32, description: Number of pods.}
                    readyReplicas: {type: integer, format: int32, description: Number of readers that serve clients.}
                    summary: {type: string, description: "Readers that serve, and spec.readers, such as 3/4."}
                    members:
                      type: array
                      description: All readers.
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: {type: string, description: Name of the reader's pod.}
                          id: {type: string, description: "The member's ID, in hexadecimal. Each new pod gets a new one."}
                          ready: {type: boolean, description: Whether the reader has caught up and serves clients.}
                          message: {type: string, description: Why it doesn't serve.}
                selector: {type: string, description: Label selector of the pods.}
                clusterID:
                  type: string
                  description: ID that the cluster got when it was created, in hexadecimal, as etcdctl shows it.
                version:
                  type: string
                  description: Version of the running members. During an upgrade, there are several.
                images:
                  type: object
                  description: What the operator's default images were when the cluster was created.
                  properties:
                    node: {type: string, description: Image of the members.}
                    agent: {type: string, description: Image that restores snapshots.}
                upgrade:
                  type: object
                  description: The change of the members' image. It is missing once all members serve with the new one.
                  properties:
                    fromImage: {type: string, description: The image that the members had before.}
                    toImage: {type: string, description: The image that the spec asks for.}
                    phase:
                      type: string
                      enum: [Checking, Snapshotting, RollingOut, Refused, RolledBack]
                      description: The progress of the change. New pods get the new image only during RollingOut.
                    attempt: {type: string, description: Value of the annotation kvcluster.dev/retry-upgrade.}
                    snapshot: {type: string, description: Name of the KVSnapshot from before the change.}
                    message: {type: string, description: What went wrong.}
                leader:
                  type: object
                  description: The member that leads.
                  properties:
                    member:
                      type: string
                      description: Name of the leader's pod.
                    term:
                      type: integer
                      format: int64
                      description: The current term of the Raft protocol. It goes up with each election.
                members:
                  type: array
                  maxItems: 16
                  description: All members.
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {type: string, description: Name of the member's pod.}
                      id:
                        type: string
                        description: ID of the member, in hexadecimal, as etcdctl shows it.
                      role:
                        type: string
                        enum: [Voter, Learner]
                        description: Whether the member can vote, or is still copying the data.
                      health:
                        type: string
                        enum: [Healthy, Unhealthy, Unknown]
                        description: >-
                          Whether the member serves requests. Unknown means that it runs, but the operator can't
                          tell whether it serves them.
                      ready:
                        type: boolean
                        description: Whether the member's pod is ready.
                      node:
                        type: string
                        description: The node on which the member runs, or last ran.
                      message:
                        type: string
                        description: Why the member doesn't serve requests.
                restarts:
                  type: object
                  description: The last restart of each sick member, by the name of its pod. An entry stays for a day.
                  additionalProperties:
                    type: object
                    required: [cause, count, podUID, time]
                    properties:
                      cause: {type: string, description: Why the member couldn't serve.}
                      count: {type: integer, format: int32, minimum: 1, description: Its restarts in a row. Each doubles the pause before the next.}
                      podUID: {type: string, description: The pod that was sick.}
                      time: {type: string, format: date-time, description: When the operator decided to delete that pod.}
                operation:
                  type: object
                  description: The change that the operator is making. It is missing if there is none.
                  properties:
                    type:
                      type: string
                      enum: [ScaleOut, ScaleIn, Replace, Rollout, Recover]
                      description: Kind of change.
                    target: {type: string, description: Name of the pod that is changed.}
                    memberID:
                      type: string
                      description: ID of the member that is changed, in hexadecimal.
                    step: {type: string, description: The step that the operator is taking.}
                    startTime: {type: string, format: date-time, description: When the change began.}
                    deadline:
                      type: string
                      format: date-time
                      description: When the operator reports DeadlineExceeded if the current step isn't done.
                    discardClaimUID:
                      type: string
                      description: UID of a PersistentVolumeClaim whose data must not be used again.
                    message: {type: string, description: Why the operator makes this change.}
                backup:
                  type: object
                  description: >-
                    The backups of spec.backup. The end of the window and the lag are updated once a minute, or every five
                    minutes while nothing is written.
                  properties:
                    location:
                      type: string
                      description: Where the backups are, as a URL for kvctl backup.
                    folder:
                      type: string
                      description: The value for bootstrap.restore.archive.folder.
                    generation:
                      type: integer
                      format: int64
                      description: The archive's present generation, if the cluster has had several timelines.
                    predecessors:
                      type: integer
                      format: int64
                      description: How many former clusters this one continues. Their archives have earlier times.
                    earliestTime:
                      type: string
                      format: date-time
                      description: The earliest time that can be restored.
                    earliestRevision:
                      type: integer
                      format: int64
                      description: The earliest revision that can be restored.
                    latestTime:
                      type: string
                      format: date-time
                      description: The latest time that can be restored.
                    latestRevision:
                      type: integer
                      format: int64
                      description: The latest revision that can be restored.
                    gaps:
                      type: array
                      description: The last ten periods in between that a continuous backup can't restore.
                      items:
                        type: object
                        properties:
                          from: {type: string, format: date-time, description: When the gap begins.}
                          to: {type: string, format: date-time, description: When the gap ends.}
                    lagSeconds:
                      type: integer
                      format: int64
                      description: How far a continuous backup is behind the cluster.
                    atRiskSeconds:
                      type: integer
                      format: int64
                      description: >-
                        An upper bound for the age of the latest state that can be restored. The operator raises it as
                        soon as it is exceeded. It is missing while a restore or a verification would fail, and for a PVC that
                        may be lost with the namespace.
                    snapshots:
                      type: integer
                      format: int64
                      description: Number of snapshots that are kept.
                    lastSuccessTime:
                      type: string
                      format: date-time
                      description: When the newest snapshot was taken.
                    lastSuccessRevision:
                      type: integer
                      format: int64
                      description: The revision of the newest snapshot.
                    nextTime:
                      type: string
                      format: date-time
                      description: When the next snapshot is due.
                    lastProofTime:
                      type: string
                      format: date-time
                      description: When a backup was last verified.
                    unproven:
                      type: array
                      description: The last ten ranges of revisions that no verification covers.
                      items:
                        type: object
                        properties:
                          firstRevision: {type: integer, format: int64, description: The range's first revision.}
                          lastRevision: {type: integer, format: int64, description: The range's last revision.}
                          reason:
                            type: string
                            description: >-
                              Unchecked if their files have no proof and lead to no snapshot, or OtherKey if the
                              archiver's keys don't decrypt them.
                    proofError:
                      type: string
                      description: Why the verification after lastProofTime has failed.
                    lastRequest:
                      type: string
                      description: The last value of the annotation kvcluster.dev/backup-now for which a snapshot was stored.
                    checkTime:
                      type: string
                      format: date-time
                      description: When these fields were updated.
                tenants:
                  type: object
                  description: The namespaces that spec.grants names, and those that it selects and that have KVUsers.
                  additionalProperties:
                    type: object
                    description: One namespace.
                    properties:
                      prefix: {type: string, description: The prefix of its grant.}
                      watched: {type: boolean, description: "Whether the operator watches it, as its KVUsers need."}
                      userCount: {type: integer, description: The number of its KVUsers for this cluster.}
                      users: {type: array, items: {type: string}, description: The user names of the first ten.}
                quotas:
                  type: object
                  description: Present while the operator manages quotas. See also the condition QuotasReady.
                  properties:
                    users:
                      type: array
                      description: The status of the KVUsers' quotas.
                      items:
                        type: object
                        description: One KVUser with quotas.
                        properties:
                          name: {type: string, description: Its name.}
                          uid: {type: string, description: Its uid.}
                          generation: {type: integer, format: int64, description: The generation that this describes.}
                          reason: {type: string, description: The outcome in one word.}
                          message: {type: string, description: The outcome in a sentence.}
                storage:
                  type: object
                  description: The spec.storage that the operator has last seen. Only a change of it replaces volumes.
                  properties:
                    size: {type: string, description: The size of each volume.}
                    outgrownSizes:
                      type: array
                      items: {type: string}
                      description: Former sizes that a volume had already outgrown. Going back to one shrinks nothing.
                    storageClassName: {type: string, description: "Their class, if the spec names one."}
                    edit:
                      type: object
                      description: Present until the volumes have followed the last change.
                      properties:
                        statefulSetUID: {type: string, description: The StatefulSet from before the change.}
                        formerSize: {type: string, description: "If the size was edited: the largest since the volumes were last as specified."}
                        settledSize: {type: string, description: The size when the volumes were last as specified.}
                        triedSize: {type: string, description: The size with which a trial Job has passed.}
                        storageClassName: {type: string, description: "If the class was edited: the one that the volumes must have."}
                        method:
                          type: string
                          description: "How volumes are replaced: Spare, or without room for a spare member, Trial and then InPlace."
                restore:
                  type: object
                  description: The last restore, or the one under way.
                  properties:
                    phase: {type: string, description: "Restored or Failed. Before that, in place: Gathering, Stopping, Preparing, Swapping."}
                    request: {type: string, description: Hash of the last annotation kvcluster.dev/restore that was answered.}
                    archive: {type: string, description: The archive that was restored.}
                    archiveEnd: {type: string, description: The last time in that archive.}
                    time: {type: string, description: "When the last restored write was made, or its snapshot was taken."}
                    revision: {type: integer, format: int64, description: The revision at which the restored cluster began.}
                    savedArchive: {type: string, description: The archive that ends with the state before a restore in place.}
                    savedRevision: {type: integer, format: int64, description: The revision of that state.}
                    error: {type: string, description: Why the restore has failed or was refused.}
                    code: {type: string, description: "For some errors: NeedsAuth, StillWritten or HasData."}
                follow:
                  type: object
                  required: [phase]
                  description: >-
                    How spec.follow is going. The revisions are updated every 15 seconds at most. After the switchover,
                    this stays as a record.
                  properties:
                    phase:
                      type: string
                      enum: [Filling, Following, Switching, Promoted, Stopped]
                      description: Filling is the initial sync. Stopped means that no changes arrive at the moment.
                    revision:
                      type: integer
                      format: int64
                      description: The last revision that came from the source.
                    sourceRevision:
                      type: integer
                      format: int64
                      description: The revision at which the source was last seen.
                    lagSeconds:
                      type: integer
                      format: int64
                      description: >-
                        The cluster has all that the source had this long ago. It is set from the initial sync until the switchover.
                    message: {type: string, description: "What happens, or what is wrong."}
                    syncTime:
                      type: string
                      format: date-time
                      description: >-
                        The cluster has all that the source had at this time. It is missing while the cluster keeps up.
                    sourceClusterID:
                      type: string
                      description: The ID of the cluster that this one follows, or has replaced.
                    switchGeneration:
                      type: integer
                      format: int64
                      description: The generation of the spec for which a switchover was requested. Each gets one try.
                    checkTime:
                      type: string
                      format: date-time
                      description: When these fields were updated.
                conditions:
                  type: array
                  maxItems: 32
                  description: The state of the cluster. In scripts, wait for Ready.
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status, reason, message, lastTransitionTime]
                    properties:
                      type:
                        type: string
                        maxLength: 64
                        description: Name of the condition, such as Ready.
                      status:
                        type: string
                        enum: ["True", "False", Unknown]
                        description: Whether the condition holds.
                      reason:
                        type: string
                        maxLength: 64
                        description: The reason in one word, for programs.
                      message:
                        type: string
                        maxLength: 32768
                        description: The reason in a sentence, for people.
                      observedGeneration:
                        type: integer
                        format: int64
                        description: metadata.generation of the spec that this condition describes.
                      lastTransitionTime:
                        type: string
                        format: date-time
                        description: >-
                          When the condition's status last changed. For Available, only changes from and to True
                          count.
    # Not served. Objects may still be stored in this version.
    - name: v1alpha1
      served: false
      storage: false
      schema: *schema
