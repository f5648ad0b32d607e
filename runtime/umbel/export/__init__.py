"""`umbel export`: turns a job's model into a folder that loads without Umbel. Start with `folder`.

source      locates the model file, its record, and the settings that the model was built with
folder      starts the child process, and moves the finished folder into place
card        writes the model card
messages    messages between the two processes
__main__    the child process, which runs the job's code
formats     loads the weights into the model, and saves it in the framework's native format
"""
