"""`umbel export`: turns a job's model into a folder that loads without Umbel. Begin with `folder`.

source      finds the model's file, its record, and the settings with which the job has built it
folder      starts the child process, and puts the finished folder in its place
card        writes the model card
messages    what the two processes tell each other
__main__    the child process, which runs the job's code
formats     loads the file into the model, and saves that by its framework's own means
"""
