"""Small helpers that the other folders and the control plane share. They import nothing else of Umbel."""
