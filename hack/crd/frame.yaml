# The FederatedJob's CRD without the fields of its spec and status. After a change, run `hack/crdgen.py --write`.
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
              x-kubernetes-validations:
              - rule: "!has(oldSelf.completionTime) || (has(self.completionTime) && self.completionTime == oldSelf.completionTime)"
                message: the job has ended for good; to run it again, delete it and apply it again
                reason: FieldValueForbidden
