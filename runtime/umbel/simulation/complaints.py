"""A message about one client, with the fault by which it can be told from those about other clients."""


class Complaint(str):
    """The text ``CLIENT: FAULT``. Thousands of clients may have the same ``fault``, which is shown only once."""

    fault: str


def describe_fault(client: str, fault: object) -> Complaint:
    complaint = Complaint(f"{client}: {fault}")
    complaint.fault = str(fault)
    return complaint
