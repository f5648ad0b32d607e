# One silo's part in a job: how hub and agent speak with each other.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: federatedclients.umbel.dev
spec:
  group: umbel.dev
  scope: Namespaced
  names:
    kind: FederatedClient
    listKind: FederatedClientList
    plural: federatedclients
    singular: federatedclient
    shortNames: [fc]
    categories: [umbel]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Job
          type: string
          jsonPath: .spec.job.name
        - name: Silo
          type: string
          jsonPath: .spec.silo
        - name: Ready
          type: string
          description: Whether the silo's client runs.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
        - name: Reason
          type: string
          description: Why it runs, or does not.
          jsonPath: .status.conditions[?(@.type=="Ready")].reason
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Message
          type: string
          jsonPath: .status.conditions[?(@.type=="Ready")].message
          priority: 1
      schema:
        openAPIV3Schema:
          description: >-
            One silo's part in a FederatedJob. The hub's operator writes the spec, the silo's agent the status.
          type: object
          required: [spec]
          properties:
            apiVersion:
              description: umbel.dev/v1alpha1.
              type: string
            kind:
              description: FederatedClient.
              type: string
            metadata:
              type: object
            spec:
              description: What the silo is to do.
              type: object
              required: [job, silo, desiredState, trustDomain, app, dataset, privacy, activeDeadlineSeconds]
              properties:
                job:
                  description: The FederatedJob that it belongs to.
                  type: object
                  required: [name, namespace, uid]
                  x-kubernetes-validations:
                  - rule: self == oldSelf
                    message: cannot change; a FederatedClient belongs to one job for good
                    reason: FieldValueForbidden
                  properties:
                    name:
                      description: Name of the job.
                      type: string
                      maxLength: 40
                      pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                    namespace:
                      description: Namespace of the job at the hub.
                      type: string
                      maxLength: 63
                      pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                    uid:
                      description: UID of the job.
                      type: string
                      maxLength: 63
                      pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                silo:
                  description: Name of the silo.
                  type: string
                  maxLength: 50
                  pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                  x-kubernetes-validations:
                  - rule: self == oldSelf
                    message: cannot change; a FederatedClient belongs to one silo for good
                    reason: FieldValueForbidden
                desiredState:
                  description: >-
                    Running: takes part. Suspended: nothing runs, the silo's state stays. Finished: the job is over.
                  type: string
                  enum: [Running, Suspended, Finished]
                trustDomain:
                  description: Trust domain of the federation, in the names of its certificates.
                  type: string
                  maxLength: 253
                  pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'
                app:
                  description: The user's code.
                  type: object
                  required: [image, client]
                  properties:
                    image:
                      description: Image of the client.
                      type: string
                      maxLength: 512
                      pattern: '^[A-Za-z0-9][A-Za-z0-9._/:-]*(@sha256:[0-9a-f]{64})?$'
                    client:
                      description: The umbel.Client, as module:object.
                      type: string
                      maxLength: 253
                      pattern: '^[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)*:[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)*$'
                    algorithm:
                      description: The job's own algorithm, as module:Class. Its client half runs only if the silo allows it.
                      type: string
                      maxLength: 253
                      pattern: '^[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)*:[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)*$'
                dataset:
                  description: Name of the data set; the silo's site file maps it to a volume.
                  type: string
                  maxLength: 63
                  pattern: '^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$'
                resources:
                  description: Resources of the client, as the job asks for them.
                  type: object
                  default: {}
                  properties:
                    requests:
                      description: What must be free on a node, by resource.
                      type: object
                      maxProperties: 16
                      default: {}
                      additionalProperties:
                        x-kubernetes-int-or-string: true
                        minimum: 0
                        maxLength: 32
                        pattern: '^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]+)?$'
                    limits:
                      description: What may be used at most, by resource.
                      type: object
                      maxProperties: 16
                      default: {}
                      additionalProperties:
                        x-kubernetes-int-or-string: true
                        minimum: 0
                        maxLength: 32
                        pattern: '^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]+)?$'
                privacy:
                  description: The job's privacy thresholds, which the silo's policy may find too low.
                  type: object
                  required: [minCohort, minExamples]
                  properties:
                    minCohort:
                      description: The fewest members of anything released.
                      type: integer
                      format: int64
                      minimum: 1
                      maximum: 1000
                    minExamples:
                      description: The fewest examples of anything released.
                      type: integer
                      format: int64
                      minimum: 1
                      maximum: 1000000000000
                terms:
                  description: >-
                    In JSON, all that the silo approves of a job with secure aggregation, differential privacy or an
                    analysis. Its client follows them, whatever the server says.
                  type: string
                  maxLength: 262144
                submitter:
                  description: The user who has submitted the job, if an admission policy of the hub checks that.
                  type: string
                  maxLength: 512
                continues:
                  description: The earlier job of the same namespace whose state in the silo this one starts with.
                  type: object
                  required: [name, uid]
                  properties:
                    name:
                      description: Name of that job.
                      type: string
                      maxLength: 40
                      pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                    uid:
                      description: UID of that job.
                      type: string
                      maxLength: 63
                      pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                activeDeadlineSeconds:
                  description: How long the job may be active, which the silo's policy may find too long.
                  type: integer
                  format: int64
                  minimum: 1
                  maximum: 100000000
                server:
                  description: Where the job's server is. Absent until it can be reached.
                  type: object
                  required: [url, name]
                  properties:
                    url:
                      description: What to dial, as grpcs://host:port or https://host:port.
                      type: string
                      maxLength: 512
                      pattern: '^(?:grpcs|https)://([A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$'
                    name:
                      description: The DNS name in the server's certificate, whatever is dialled.
                      type: string
                      maxLength: 253
                      pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'
                authorities:
                  description: The certificates that the silo has to trust, in PEM.
                  type: string
                  maxLength: 65536
                certificate:
                  description: The silo's certificate and its chain in PEM, signed from status.certificateRequest.
                  type: string
                  maxLength: 65536
            status:
              description: What the silo's agent says of it.
              type: object
              properties:
                observedGeneration:
                  description: Generation of the FederatedClient that this status is about.
                  type: integer
                  format: int64
                  minimum: 0
                certificateRequest:
                  description: >-
                    A PKCS #10 request in PEM; its key never leaves the silo. Names in it are ignored, the hub knows
                    whose it is.
                  type: string
                  maxLength: 16384
                conditions:
                  description: >-
                    Accepted by the silo's policy; Ready: its client runs; Finished; PeersPinned, for a job with masks.
                  type: array
                  maxItems: 32
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    description: One thing that is so, is not so, or is not known.
                    type: object
                    required: [type, status, reason, message, lastTransitionTime]
                    properties:
                      type:
                        description: Name of the condition.
                        type: string
                        maxLength: 316
                        pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$'
                      status:
                        description: Whether it holds.
                        type: string
                        enum: ["True", "False", Unknown]
                      reason:
                        description: Why, in one word for programs.
                        type: string
                        minLength: 1
                        maxLength: 1024
                        pattern: '^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$'
                      message:
                        description: Why, for people.
                        type: string
                        maxLength: 1024
                      lastTransitionTime:
                        description: When the status last changed.
                        type: string
                        format: date-time
                      observedGeneration:
                        description: Generation of the FederatedClient that the condition is about.
                        type: integer
                        format: int64
                        minimum: 0
                finalModel:
                  description: The final model in the silo's state volume.
                  type: object
                  required: [round]
                  properties:
                    round:
                      description: The round that it came from.
                      type: integer
                      format: int64
                      minimum: 0
