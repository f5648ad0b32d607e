# The FederatedJob's CRD without its spec. After a change, run `hack/crdgen.py --write`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: federatedjobs.umbel.dev
spec:
  group: umbel.dev
  scope: Namespaced
  names:
    kind: FederatedJob
    listKind: FederatedJobList
    plural: federatedjobs
    singular: federatedjob
    shortNames: [fj]
    categories: [umbel]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: State
          type: string
          description: The job's state, or what it waits for.
          jsonPath: .status.conditions[?(@.type=="Progressing")].reason
        - name: Round
          type: string
          description: Committed rounds of the total.
          jsonPath: .status.round.progress
        - name: Silos
          type: string
          description: Silos that are ready, out of all.
          jsonPath: .status.silos.summary
        - name: Age
          type: date
          jsonPath: .metadata.creationTimestamp
        - name: Endpoint
          type: string
          description: Where silos reach the server.
          jsonPath: .status.endpoint
          priority: 1
        - name: Message
          type: string
          jsonPath: .status.conditions[?(@.type=="Progressing")].message
          priority: 1
      schema:
        openAPIV3Schema:
          description: One federated training job.
          type: object
          required: [spec]
          x-kubernetes-validations:
          - rule: self.metadata.name.size() <= 40
            messageExpression: "'has %d characters; use at most 40'.format([self.metadata.name.size()])"
            fieldPath: .metadata.name
          - rule: "!self.metadata.name.contains('.')"
            message: >-
              is not a valid DNS label; use lower-case letters, digits and '-', beginning and ending with a letter
              or digit
            fieldPath: .metadata.name
          properties:
            apiVersion:
              description: umbel.dev/v1alpha1.
              type: string
            kind:
              description: FederatedJob.
              type: string
            metadata:
              type: object
              properties:
                name:
                  description: Name of the job, a DNS label. It must be short, because the names of other objects are derived from it.
                  type: string
            spec: {}  # generated
            status:
              description: Written by the operator; never read from a manifest.
              type: object
              # It must have no default: `umbel hub restore` of 0.5 restores a status only into a job that has none.
              x-kubernetes-validations:
              - rule: "!has(oldSelf.completionTime) || (has(self.completionTime) && self.completionTime == oldSelf.completionTime)"
                message: the job has ended for good; to run it again, delete it and apply it again
                reason: FieldValueForbidden
              properties:
                observedGeneration:
                  description: Generation of the manifest that this status is about.
                  type: integer
                  format: int64
                  minimum: 0
                startTime:
                  description: When the operator last started the job. Absent while it is suspended or waits.
                  type: string
                  format: date-time
                defaults:
                  description: The release whose defaults the job has. It is missing if the job began before 0.5.
                  type: string
                  maxLength: 16
                answeredBy:
                  description: The server's process that last answered the operator, as its pod's uid and restart count.
                  type: string
                  maxLength: 80
                hubNamespace:
                  description: Where the operator's Lease is, which tells whether this status is up to date.
                  type: string
                  maxLength: 63
                originalUid:
                  description: The uid that the job had before `umbel hub restore`. Its volumes and clients keep it.
                  type: string
                  maxLength: 63
                awaitedUid:
                  description: The uid of the job that spec.continueFrom names, while this one waits for it.
                  type: string
                  maxLength: 63
                continues:
                  description: The job that spec.continueFrom has named when this one started.
                  type: object
                  required: [name, uid]
                  properties:
                    name:
                      description: Name of that job.
                      type: string
                      maxLength: 40
                    uid:
                      description: UID of that job.
                      type: string
                      maxLength: 63
                privacy:
                  description: The job's secure aggregation and differential privacy.
                  type: object
                  properties:
                    secureAggregation:
                      description: The level of secure aggregation.
                      type: string
                      maxLength: 63
                    peers:
                      description: >-
                        Pinned: every silo has pinned the keys of the others. Hub: for some, only the hub's CA vouches.
                      type: string
                      enum: [Pinned, Hub]
                    unit:
                      description: What differential privacy protects.
                      type: string
                      maxLength: 63
                    epsilon:
                      description: The ε that the job has spent so far.
                      type: number
                    delta:
                      description: The δ at which that ε holds.
                      type: number
                completionTime:
                  description: When the job was Complete or Failed.
                  type: string
                  format: date-time
                conditions:
                  description: >-
                    Progressing (its reason is the job's state), Complete, Failed, Stalled, Admitted, ServerReady,
                    SilosReady, SilosFailing, SilosMissing, Suspended, OutputWritten, SettingsAtRisk, SpecAccepted,
                    Reconciled, TrainingWarning.
                  type: array
                  maxItems: 32
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    description: One aspect of the job's state.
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
                        description: Generation of the manifest that the condition is about.
                        type: integer
                        format: int64
                        minimum: 0
                round:
                  description: The round that is open, or the last one.
                  type: object
                  properties:
                    number:
                      description: Its number, from 1; 0 before the first.
                      type: integer
                      format: int64
                      minimum: 0
                    total:
                      description: The rounds to commit, from spec.rounds.total or a script's loop. Once Complete, those committed.
                      type: integer
                      format: int64
                      minimum: 0
                    attempt:
                      description: How often it was opened.
                      type: integer
                      format: int64
                      minimum: 0
                    progress:
                      description: Committed rounds of the total, as 12/30. A script may end before the total.
                      type: string
                      maxLength: 64
                    deadline:
                      description: When the training of the open round has to end. It stays until the round is released.
                      type: string
                      format: date-time
                    expectedEnd:
                      description: When the job will probably end, by its pace so far. A script may end earlier.
                      type: string
                      format: date-time
                warnings:
                  description: The texts of the condition TrainingWarning, by their kinds.
                  type: object
                  maxProperties: 32
                  additionalProperties:
                    type: string
                    maxLength: 1024
                history:
                  description: The last rounds that were released, oldest first. Counts of members name nobody.
                  type: array
                  maxItems: 20
                  x-kubernetes-list-type: atomic
                  items:
                    description: One attempt of one round.
                    type: object
                    required: [round, attempt, outcome]
                    properties:
                      round:
                        description: Its number.
                        type: integer
                        format: int64
                        minimum: 0
                      attempt:
                        description: The number of the attempt.
                        type: integer
                        format: int64
                        minimum: 0
                      outcome:
                        description: Committed, or what became of it.
                        type: string
                        maxLength: 63
                      reason:
                        description: Why it was not committed.
                        type: string
                        maxLength: 1024
                      excused:
                        description: It does not count toward maxConsecutiveAbandoned, as when silos were queued again.
                        type: boolean
                      started:
                        description: When it was opened.
                        type: string
                        format: date-time
                      seconds:
                        description: How long each phase took.
                        type: object
                        maxProperties: 16
                        additionalProperties:
                          type: number
                      members:
                        description: How many members were invited, and what came of it.
                        type: object
                        properties:
                          invited:
                            description: Members invited.
                            type: integer
                            format: int64
                            minimum: 0
                          full:
                            description: Updates whose training ran to its end.
                            type: integer
                            format: int64
                            minimum: 0
                          partial:
                            description: Updates whose training was cut short.
                            type: integer
                            format: int64
                            minimum: 0
                          declined:
                            description: Members that declined the task.
                            type: integer
                            format: int64
                            minimum: 0
                          timedOut:
                            description: Members that were too late.
                            type: integer
                            format: int64
                            minimum: 0
                          lost:
                            description: Members whose connection was lost.
                            type: integer
                            format: int64
                            minimum: 0
                          absent:
                            description: Silos that every round asks, and that were not there to be invited.
                            type: integer
                            format: int64
                            minimum: 0
                          rejected:
                            description: Updates that the server refused, by reason.
                            type: object
                            maxProperties: 32
                            additionalProperties:
                              type: integer
                              format: int64
                              minimum: 0
                      examples:
                        description: Examples behind the round, if they may be released.
                        type: integer
                        format: int64
                        minimum: 0
                      evaluation:
                        description: What the metrics of the evaluation were measured on.
                        type: object
                        properties:
                          silos:
                            description: Silos that have evaluated.
                            type: integer
                            format: int64
                            minimum: 0
                          missing:
                            description: Silos that should have evaluated and did not.
                            type: integer
                            format: int64
                            minimum: 0
                          examples:
                            description: Their examples, if they may be released.
                            type: integer
                            format: int64
                            minimum: 0
                      updateNorm:
                        description: Norm of the change of the model, if it may be released.
                        type: number
                      metrics:
                        description: The round's metrics, if they may be released.
                        type: array
                        maxItems: 34
                        x-kubernetes-list-type: map
                        x-kubernetes-list-map-keys: [name, phase]
                        items: &metric
                          description: Weighted mean of a metric.
                          type: object
                          required: [name, phase, value]
                          properties:
                            name:
                              description: Name of the metric.
                              type: string
                              maxLength: 63
                            phase:
                              description: train or evaluate.
                              type: string
                              maxLength: 63
                            value:
                              description: Its value.
                              type: number
                      noise:
                        description: The standard deviation of the noise in a metric, by its name.
                        type: object
                        maxProperties: 34
                        additionalProperties:
                          type: number
                      withheld:
                        description: Values not released, by reason.
                        type: object
                        maxProperties: 32
                        additionalProperties:
                          type: integer
                          format: int64
                          minimum: 0
                      clipped:
                        description: Values beyond their declared range, by metric.
                        type: object
                        maxProperties: 32
                        additionalProperties:
                          type: integer
                          format: int64
                          minimum: 0
                      bytesUp:
                        description: Bytes from the silos.
                        type: integer
                        format: int64
                        minimum: 0
                      bytesDown:
                        description: Bytes to the silos.
                        type: integer
                        format: int64
                        minimum: 0
                metrics:
                  description: The latest released value of each metric.
                  type: array
                  maxItems: 34
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name, phase]
                  items: *metric
                initialMetrics:
                  description: The metrics of the initial model, with spec.evaluation.initial.
                  type: array
                  maxItems: 34
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name, phase]
                  items: *metric
                gains:
                  description: The result of spec.results.compareWith, once the job is Complete.
                  type: array
                  maxItems: 68
                  x-kubernetes-list-type: atomic
                  items:
                    description: One metric of the last model, against one baseline.
                    type: object
                    required: [baseline, metric, silos]
                    properties:
                      baseline:
                        description: Alone, BestAlone or Initial.
                        type: string
                        maxLength: 16
                      metric:
                        description: The metric's name.
                        type: string
                        maxLength: 128
                      silos:
                        description: How many silos were compared.
                        type: integer
                        format: int64
                        minimum: 0
                      difference:
                        description: The last model's value less the baseline's, as a mean over these silos.
                        type: number
                      low:
                        description: The lower end of its 95 % interval.
                        type: number
                      high:
                        description: The upper end of its 95 % interval.
                        type: number
                      better:
                        description: In how many silos the last model is better, if the metric has a direction.
                        type: integer
                        format: int64
                        minimum: 0
                      direction:
                        description: Which values of the metric are better, Higher or Lower, if that is known.
                        type: string
                        maxLength: 16
                      reason:
                        description: Why there is no comparison.
                        type: string
                        maxLength: 256
                curve:
                  description: The released metrics of some rounds, spread over the whole job.
                  type: array
                  maxItems: 33
                  x-kubernetes-list-type: atomic
                  items:
                    description: One round.
                    type: object
                    required: [round]
                    properties:
                      round:
                        description: Its number.
                        type: integer
                        format: int64
                        minimum: 0
                      train:
                        description: The values of its training, by name.
                        type: object
                        maxProperties: 32
                        additionalProperties:
                          type: number
                      evaluate:
                        description: The values of its evaluation, by name.
                        type: object
                        maxProperties: 32
                        additionalProperties:
                          type: number
                silosNotReady:
                  description: The number of silos whose client should run and does not, by cause.
                  type: object
                  maxProperties: 32
                  additionalProperties:
                    type: integer
                    format: int64
                    minimum: 0
                devices:
                  description: The devices of a pool.
                  type: object
                  properties:
                    connected:
                      description: Devices that are connected to the server.
                      type: integer
                      format: int64
                      minimum: 0
                    resting:
                      description: Devices that have trained, and stay away for spec.pool.restSeconds.
                      type: integer
                      format: int64
                      minimum: 0
                    nextReturn:
                      description: When the first resting device returns.
                      type: string
                      format: date-time
                    handoverUntil:
                      description: Until when the server of a Complete job serves the final model.
                      type: string
                      format: date-time
                    certificateExpiry:
                      description: When the oldest certificate that the devices use expires.
                      type: string
                      format: date-time
                silos:
                  description: The participants.
                  type: object
                  properties:
                    ready:
                      description: Silos whose client runs.
                      type: integer
                      format: int64
                      minimum: 0
                    total:
                      description: Silos of the job.
                      type: integer
                      format: int64
                      minimum: 0
                    summary:
                      description: Both, as 3/4. For a pool, the connected and the resting devices.
                      type: string
                      maxLength: 64
                    queued:
                      description: Silos whose client is in its site's queue, or between two allocations.
                      type: integer
                      format: int64
                      minimum: 0
                    rows:
                      description: What is known of each listed silo. It stays after the job's end.
                      type: array
                      maxItems: 1000
                      x-kubernetes-list-type: atomic
                      items:
                        description: One silo.
                        type: object
                        required: [name, state]
                        properties:
                          name:
                            description: Name of the silo.
                            type: string
                            maxLength: 253
                          state:
                            description: >-
                              ApprovalPending, Denied, Approved, WaitingForTurn, Starting, Connected, Disconnected,
                              Paused, Suspended, Ended or Unknown.
                            type: string
                            maxLength: 63
                          reason:
                            description: Why it is not connected, in one word, such as ImagePullBackOff.
                            type: string
                            maxLength: 63
                          failure:
                            description: Why it keeps failing, or has failed. Code, Memory, Data, Policy or Model.
                            type: string
                            maxLength: 63
                          code:
                            description: The failure code, if the job's code would give a wrong result in this silo.
                            type: string
                            maxLength: 63
                          exception:
                            description: The exception's type, file and line, if the silo's site file allows that.
                            type: string
                            maxLength: 200
                          rounds:
                            description: >-
                              Whether it was in All, Some or None of the committed rounds. Written at the job's end.
                            type: string
                            maxLength: 63
                model:
                  description: The newest model on the volume; at the end the final one.
                  type: object
                  properties:
                    round:
                      description: The round that it came from.
                      type: integer
                      format: int64
                      minimum: 0
                    digest:
                      description: Its digest, as sha256:<hex digits>.
                      type: string
                      maxLength: 128
                    volume:
                      description: PersistentVolumeClaim that holds it.
                      type: string
                      maxLength: 253
                    path:
                      description: Its file on the volume.
                      type: string
                      maxLength: 1024
                    best:
                      description: The model that evaluated best so far, where spec.model.keep asks for it.
                      type: object
                      properties:
                        round:
                          description: The round that it came from.
                          type: integer
                          format: int64
                          minimum: 0
                        digest:
                          description: Its digest, as sha256:<hex digits>.
                          type: string
                          maxLength: 128
                        path:
                          description: Its file on the volume.
                          type: string
                          maxLength: 1024
                        metric:
                          description: The metric by which it is the best. Its value is absent if its round does not show it.
                          type: string
                          maxLength: 63
                        value:
                          description: The value of that metric.
                          type: number
                    uri:
                      description: Where it was copied to.
                      type: string
                      maxLength: 1024
                endpoint:
                  description: Where silos reach the server, as grpcs://host:port or https://host:port.
                  type: string
                  maxLength: 512
