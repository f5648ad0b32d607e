# The FederatedClient's CRD without its spec and status. After a change, run `hack/crdgen.py --write`.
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
          description: Why the client runs, or why it does not.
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
