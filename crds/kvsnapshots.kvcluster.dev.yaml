apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kvsnapshots.kvcluster.dev
  labels:
    app.kubernetes.io/part-of: kvcluster
  annotations: {} # The chart can add helm.sh/resource-policy.
spec:
  group: kvcluster.dev
  scope: Namespaced
  names:
    kind: KVSnapshot
    listKind: KVSnapshotList
    plural: kvsnapshots
    singular: kvsnapshot
    shortNames: [kvs]
    categories: [kv]
  conversion: {strategy: None}
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Cluster, type: string, jsonPath: .spec.clusterRef.name}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Revision, type: integer, jsonPath: .status.artifact.revision}
        - {name: Bytes, type: integer, jsonPath: .status.artifact.bytes}
        - {name: URI, type: string, jsonPath: .status.artifact.uri, priority: 1}
        - {name: Message, type: string, jsonPath: .status.message, priority: 1}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &schema
        openAPIV3Schema:
          type: object
          description: A KVSnapshot takes one snapshot of a KVCluster. Deleting it doesn't delete the snapshot's file.
          required: [spec]
          x-kubernetes-validations:
            - rule: size(self.metadata.name) <= 52
              message: "metadata.name must be at most 52 characters: the Job's name is made from it"
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              description: What to copy, and where to store it. You can't change this later.
              required: [clusterRef, target]
              x-kubernetes-validations:
                - rule: self == oldSelf
                  message: "spec can't be changed: create another KVSnapshot instead"
              properties:
                clusterRef:
                  type: object
                  required: [name]
                  description: The KVCluster to take a snapshot of. It must be in the same namespace.
                  properties:
                    name: {type: string, minLength: 1, maxLength: 40, description: Name of the KVCluster.}
                target:
                  type: object
                  description: >-
                    Where to store the file. Its path there is NAMESPACE/CLUSTER/SNAPSHOT-UID.snapshot.
                    Set pvc, s3, gcs or azure.
                  x-kubernetes-validations:
                    - rule: "[has(self.pvc), has(self.s3), has(self.gcs), has(self.azure)].exists_one(x, x)"
                      message: exactly one of target.pvc, target.s3, target.gcs and target.azure must be set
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
                    limits:
                      type: object
                      description: What the container may use at most.
                      additionalProperties:
                        x-kubernetes-int-or-string: true
                        anyOf: [{type: integer}, {type: string}]
                podTemplate:
                  type: object
                  description: Additions to the pod that takes the snapshot.
                  properties:
                    metadata:
                      type: object
                      description: Labels and annotations.
                      properties:
                        labels:
                          type: object
                          description: More labels for the pod.
                          additionalProperties: {type: string}
                        annotations:
                          type: object
                          description: More annotations for the pod.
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
                activeDeadlineSeconds:
                  type: integer
                  format: int64
                  default: 3600
                  minimum: 30
                  maximum: 86400
                  description: >-
                    How many seconds the KVSnapshot may wait for its cluster. Its Job may then take as long again.
                    After that, the KVSnapshot fails. The default is 3600.
            status:
              type: object
              default: {observedGeneration: -1} # Helm and Flux take an object without a status for ready.
              description: The progress of the snapshot, and its result.
              properties:
                observedGeneration:
                  type: integer
                  format: int64
                  description: metadata.generation of the spec that this status describes.
                phase:
                  type: string
                  enum: [Pending, Running, Succeeded, Failed]
                  description: The progress of the snapshot. Succeeded and Failed are final.
                job: {type: string, description: Name of the Job that takes the snapshot.}
                startTime: {type: string, format: date-time, description: When the operator first saw the Job.}
                completionTime: {type: string, format: date-time, description: When the snapshot succeeded or failed.}
                startedAt: {type: string, format: date-time, description: Renamed to startTime.}
                completedAt: {type: string, format: date-time, description: Renamed to completionTime.}
                message:
                  type: string
                  maxLength: 1024
                  description: Why the snapshot has to wait, or why it failed.
                artifact:
                  type: object
                  description: The finished file.
                  properties:
                    uri: {type: string, description: 'Where the file is, such as s3://bucket/key or pvc://name/path.'}
                    bytes: {type: integer, format: int64, description: Size of the file in bytes.}
                    sha256:
                      type: string
                      description: SHA-256 checksum of the file, in hexadecimal.
                    revision:
                      type: integer
                      format: int64
                      description: The cluster's revision when the snapshot was taken.
                    clusterID:
                      type: string
                      description: ID of the cluster that the snapshot was taken from, in hexadecimal.
                    keySecretName:
                      type: string
                      description: Name of the Secret whose key has encrypted the file.
                conditions:
                  type: array
                  maxItems: 8
                  description: Ready is True once the snapshot has succeeded, and False if it has failed.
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
                        description: When the condition's status last changed.
    # Not served. Objects may still be stored in this version.
    - name: v1alpha1
      served: false
      storage: false
      schema: *schema
