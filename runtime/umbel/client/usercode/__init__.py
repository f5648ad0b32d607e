"""The process that runs user code, under the same conditions as a standalone script. Start with `request_loop`.

It calls the user's functions in its main thread. Here Umbel has no gRPC, no event loop and no signal handler, so that
workers, signal handlers and whole frameworks behave as usual. The requests come through `umbel.client.channel`.

__main__            entry point
request_loop        handles requests one at a time
training_requests   request handlers for a training job
question_requests   request handlers for a job with a program
led_rank            one rank of a client that trains by DDP or FSDP
"""
