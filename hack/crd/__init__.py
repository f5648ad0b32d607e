"""The parts of the CRDs of FederatedJob and FederatedClient, which hack/crdgen.py puts together."""
