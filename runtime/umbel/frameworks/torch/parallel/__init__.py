"""Training on several GPUs of one silo by DDP or FSDP: the argument ``parallel`` of `federate`. Start with `client`.

Only rank 0 has the job's model, the silo's state and the algorithm's client-side logic. For each training or evaluation
it tells the other ranks what to call, and sends them their part of the weights, one tensor at a time.

led_client          the interface that the client process uses; does not import torch
rank_group          the process group, and its collective operations
building            creates the module at each rank, and wraps or shards it
distributed_module  moves the model's values into and out of that module
client              makes each call at all ranks, and checks that they agree
"""
