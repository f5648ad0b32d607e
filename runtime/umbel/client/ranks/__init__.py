"""A client that consists of several processes, called ranks, which train together as one member. Begin with `leader`.

Rank 0 represents the client: only it speaks to the server, keeps the state and sends the update. Each call of the
user's code happens at every rank, with the parameters of rank 0. Rank 0 tells the others about calls and about WrapUp
over a channel within the site. The channel uses TLS with the silo's own key on both sides.

A `LedClient` passes calls and weights on by itself. Its other ranks get the requests without any parameters.

place       which rank this process is
rendezvous  how the ranks find and identify each other
messages    the messages on the channel
points      the points at which a loop may stop, and how all ranks stop at the same one
peer        rank 0's end of the channel to one other rank
leader      rank 0: calls the user's client at every rank
follower    every other rank
local       all ranks on one machine
"""
