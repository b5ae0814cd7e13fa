apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kvusers.kvcluster.dev
  labels:
    app.kubernetes.io/part-of: kvcluster
  annotations: {} # The chart can add helm.sh/resource-policy.
spec:
  group: kvcluster.dev
  scope: Namespaced
  names:
    kind: KVUser
    listKind: KVUserList
    plural: kvusers
    singular: kvuser
    shortNames: [kvu]
    categories: [kv]
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Cluster, type: string, jsonPath: .spec.clusterRef.name}
        - {name: Secret, type: string, jsonPath: .status.secretName}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
        - {name: Quota, type: string, jsonPath: .status.quotaUsed}
        - {name: Message, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].message', priority: 1}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: >-
            A KVUser is a user of a KVCluster, with its permissions and a Secret that has all that an application
            needs to connect. Deleting it removes the user and the Secret.
          required: [spec]
          x-kubernetes-validations:
            - rule: size(self.metadata.name) <= 63
              message: "metadata.name must be at most 63 characters: it is used in a label"
            - rule: has(self.spec.username) || self.metadata.name != 'root'
              message: "metadata.name can't be root unless spec.username is set: root belongs to the KVCluster"
            - rule: >-
                !has(self.spec.passwordSecretRef) || self.spec.passwordSecretRef.name !=
                (has(self.spec.secret.name) ? self.spec.secret.name : self.metadata.name)
              message: spec.passwordSecretRef.name must be another Secret than the one that the operator writes
            - rule: >-
                !has(self.spec.certificateSecretRef) || self.spec.certificateSecretRef.name !=
                (has(self.spec.secret.name) ? self.spec.secret.name : self.metadata.name)
              message: spec.certificateSecretRef.name must be another Secret than the one that the operator writes
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              description: The user, and what it may do.
              required: [clusterRef]
              x-kubernetes-validations:
                - rule: has(self.username) == has(oldSelf.username) && (!has(self.username) || self.username == oldSelf.username)
                  message: "spec.username can't be changed: create another KVUser instead"
                # Without spec.prefix, a KVUser that is created again gets the first prefix in permissions, or else
                # its grant's. So an edit must not change that one. Taking all prefixes away is always possible.
                - rule: >-
                    has(self.prefix) || (
                      !has(self.permissions)
                        ? !has(self.clusterRef.__namespace__) || !(has(oldSelf.prefix) || has(oldSelf.permissions))
                      : !self.permissions.exists(p, has(p.prefix)) ? true
                      : has(oldSelf.prefix) ? self.permissions.filter(p, has(p.prefix))[0].prefix == oldSelf.prefix
                      : !has(oldSelf.permissions) ? !has(self.clusterRef.__namespace__)
                      : !oldSelf.permissions.exists(p, has(p.prefix))
                        || self.permissions.filter(p, has(p.prefix))[0].prefix
                          == oldSelf.permissions.filter(p, has(p.prefix))[0].prefix
                    )
                  message: >-
                    this change could move the application's keys to another prefix: also set spec.prefix, to
                    status.prefix if they should stay
                - rule: self.login == 'Password' || !has(self.passwordSecretRef)
                  message: spec.passwordSecretRef can't be set if spec.login is Certificate
                - rule: >-
                    !has(self.anonymousCertificate) || !self.anonymousCertificate ||
                    (self.login == 'Password' && !has(self.certificateSecretRef))
                  message: spec.anonymousCertificate must be false with login Certificate or certificateSecretRef
              properties:
                clusterRef:
                  type: object
                  required: [name]
                  description: >-
                    The KVCluster. If you change its name, the user and its Secret move there; to a standby, at its
                    switchover.
                  x-kubernetes-validations:
                    - rule: >-
                        has(self.__namespace__) == has(oldSelf.__namespace__)
                        && (!has(self.__namespace__) || self.__namespace__ == oldSelf.__namespace__)
                      message: "spec.clusterRef.namespace can't be changed: delete the KVUser, and create it again"
                  properties:
                    name: {type: string, minLength: 1, maxLength: 40, description: Name of the KVCluster.}
                    namespace:
                      type: string
                      maxLength: 63
                      pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                      description: >-
                        Its namespace, if that is not the KVUser's. The KVCluster's spec.grants must then include the
                        KVUser's namespace. You can't change this later.
                username:
                  type: string
                  pattern: '^[A-Za-z0-9][A-Za-z0-9_.@-]*$'
                  maxLength: 64
                  description: >-
                    The user's name in the cluster. The default is the KVUser's name. Under a grant, `NAMESPACE/` is
                    put in front; see status.username. You can't change this later.
                  x-kubernetes-validations:
                    - rule: self != 'root'
                      message: "spec.username can't be root: root belongs to the KVCluster"
                prefix:
                  type: string
                  maxLength: 1024
                  pattern: '^[^\x00]*$'
                  description: >-
                    Where the application keeps its keys: the Secret's entry KVCLUSTER_PREFIX. Changing it copies
                    no keys. By default, it is the first prefix in permissions, or else the grant's. An edit that would
                    change that default must set this field.
                permissions:
                  type: array
                  maxItems: 256
                  description: >-
                    The keys that the user may read or write. By default, it may read and write under prefix, unless that
                    is empty. Under a grant, the default is to read and write the grant's whole prefix.
                  items:
                    type: object
                    required: [access]
                    description: One permission. Set prefix or key.
                    x-kubernetes-validations:
                      - rule: has(self.prefix) != has(self.key)
                        message: exactly one of prefix and key must be set
                    properties:
                      prefix:
                        type: string
                        maxLength: 1024
                        description: All keys that begin with this text. An empty text stands for all keys.
                      key: {type: string, minLength: 1, maxLength: 1024, description: One key.}
                      access: {type: string, enum: [Read, Write, ReadWrite], description: What the user may do.}
                quotas:
                  type: array
                  maxItems: 16
                  description: >-
                    Limits for prefixes that the user may write. They hold for everybody who writes there, and never
                    raise the limits of another rule.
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
                      maxKeys: {type: integer, format: int64, minimum: 1, description: The number of keys.}
                      maxBytes:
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
                      maxBytesPerSecond:
                        description: Writes above this rate are delayed.
                        maxLength: 32
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                        minimum: 1
                        pattern: *some-bytes
                      reportOnly: {type: boolean, description: Only report usage; don't refuse or delay writes.}
                login:
                  type: string
                  enum: [Password, Certificate]
                  default: Password
                  description: >-
                    With Certificate, the user has no password. With Password, the Secret has a client certificate too
                    if the cluster requires one. You can't change this later.
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      message: "spec.login can't be changed: create another KVUser instead"
                passwordSecretRef:
                  type: object
                  required: [name]
                  description: >-
                    A Secret of yours that has the password. Its annotation kvcluster.dev/allow-users must name this
                    KVUser. By default, the operator makes a password.
                  properties:
                    name: {type: string, minLength: 1, maxLength: 253, description: Name of the Secret.}
                    key: {type: string, minLength: 1, maxLength: 253, default: password, description: The key in it.}
                passwordGracePeriodSeconds:
                  type: integer
                  minimum: 0
                  maximum: 86400
                  default: 150
                  description: >-
                    How long the old password and certificate still work in a rotation, so that pods have time to see the new ones.
                anonymousCertificate:
                  type: boolean
                  description: >-
                    The operator's certificate doesn't name the user, who logs in with the password. Clients of the
                    JSON gateway, such as APISIX, need this.
                certificateSecretRef:
                  type: object
                  required: [name]
                  description: >-
                    A Secret of yours with a client certificate (tls.crt and tls.key), which the operator copies. By
                    default, the operator issues one if it has the clients' CA. The Secret's annotation
                    kvcluster.dev/allow-users must name this KVUser.
                  properties:
                    name: {type: string, minLength: 1, maxLength: 253, description: Name of the Secret.}
                secret:
                  type: object
                  default: {}
                  description: The Secret that the operator writes for the application.
                  x-kubernetes-validations:
                    - rule: has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)
                      message: "spec.secret.name can't be changed: create another KVUser instead"
                  properties:
                    name:
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'
                      description: Name of the Secret. The default is the KVUser's name. You can't change this later.
                    mountPath:
                      type: string
                      maxLength: 512
                      pattern: '^/'
                      default: /etc/kvcluster/client
                      description: Where pods mount the Secret. The keys ETCDCTL_CACERT, ETCDCTL_CERT and ETCDCTL_KEY point there.
                    keys:
                      type: object
                      description: The names of the Secret's keys.
                      x-kubernetes-validations:
                        - rule: >-
                            [self.endpoints, self.username, self.password, self.authority, self.certificate, self.privateKey].all(key,
                            !key.startsWith('ETCDCTL_') && [self.endpoints, self.username, self.password, self.authority,
                            self.certificate, self.privateKey].exists_one(other, other == key))
                          message: the names in spec.secret.keys must differ, and must not begin with ETCDCTL_
                      properties:
                        endpoints:
                          type: string
                          maxLength: 253
                          pattern: '^[A-Za-z0-9_][A-Za-z0-9_.-]*$'
                          default: endpoints
                          description: The cluster's URLs, separated by commas.
                        username:
                          type: string
                          maxLength: 253
                          pattern: '^[A-Za-z0-9_][A-Za-z0-9_.-]*$'
                          default: username
                          description: The user's name.
                        password:
                          type: string
                          maxLength: 253
                          pattern: '^[A-Za-z0-9_][A-Za-z0-9_.-]*$'
                          default: password
                          description: The password.
                        authority:
                          type: string
                          maxLength: 253
                          pattern: '^[A-Za-z0-9_][A-Za-z0-9_.-]*$'
                          default: ca.crt
                          description: The CAs of the members' certificates.
                        certificate:
                          type: string
                          maxLength: 253
                          pattern: '^[A-Za-z0-9_][A-Za-z0-9_.-]*$'
                          default: tls.crt
                          description: The client certificate.
                        privateKey:
                          type: string
                          maxLength: 253
                          pattern: '^[A-Za-z0-9_][A-Za-z0-9_.-]*$'
                          default: tls.key
                          description: The client certificate's key.
            status:
              type: object
              default: {observedGeneration: -1} # Helm and Flux take an object without a status for ready.
              description: What the operator has found and done.
              properties:
                observedGeneration: {type: integer, format: int64, description: The generation that the status describes.}
                settledGeneration: {type: integer, format: int64, description: "The last generation that was rolled out, as for a KVCluster."}
                olderProblem: {type: string, description: "Ready's reason before the last edit, as for a KVCluster."}
                username: {type: string, description: "The user that the Secret names. After a rotation, it ends with +next or +next2."}
                secretName: {type: string, description: Name of the Secret with the credentials.}
                secretUID: {type: string, description: The uid of that Secret.}
                prefix: {type: string, description: The last KVCLUSTER_PREFIX in that Secret.}
                receiptsUnder: {type: string, description: The last KVCLUSTER_RECEIPTS_UNDER in that Secret.}
                cluster: {type: string, description: The KVCluster that the Secret points to.}
                clusterID: {type: string, description: ID of the cluster in which the operator has created the user.}
                quotaUsed: {type: string, description: "How full the fullest quota of its grant or spec is, in steps of 10%."}
                credentialsChangeTime:
                  type: string
                  format: date-time
                  description: When the Secret last got a new password, certificate, CA or address.
                stalePods:
                  type: array
                  items: {type: string}
                  description: >-
                    Up to 10 pods that have used the Secret since before credentialsChangeTime. Unless they reload it, their
                    credentials have stopped working, or will stop. The older the change, the less often this is checked.
                lastPasswordReset:
                  type: string
                  format: date-time
                  description: When the operator last reset a password that somebody had changed in the cluster.
                conditions:
                  type: array
                  description: >-
                    Ready. Also Hibernated while its cluster is hibernated, and Paused while that is paused or a standby. From
                    the first rotation on, Progressing says whether old credentials still work.
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    description: One condition.
                    properties:
                      type: {type: string, description: Name of the condition.}
                      status: {type: string, enum: ["True", "False", Unknown], description: Whether it holds.}
                      reason: {type: string, description: The cause in one word.}
                      message: {type: string, description: The cause in a sentence.}
                      observedGeneration: {type: integer, format: int64, description: The generation that it describes.}
                      lastTransitionTime: {type: string, format: date-time, description: When the status last changed.}
