data: ???
epochs: 2
hydra: {job: {chdir: true}}
