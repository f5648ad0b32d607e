"""The join service, which gives an invited silo its access to the hub, and renews it. Start with `service`."""
