# Three silos fine-tune a pretrained language model; only its adapters travel. The first run downloads the model.
#   umbel run examples/lora/job.yaml
#   umbel export runs/lora-<time> -o lora-adapter
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: lora
spec:
  app:
    script: train.py
    args: ["--model={model}", "--subject={subject}", "--rounds={rounds}", "--steps={steps}", "--freeze-first={freezeFirst}"]
    config:
      model: distilbert/distilgpt2  # or the absolute path of a folder that `save_pretrained` wrote, with the tokenizer
      subject: statements
      rounds: 4
      steps: 8
      freezeFirst: false  # true: train only the second factors, whose mean is then that of the products
  seed: 0
  rounds:
    timeoutSeconds: 300
  evaluation: {initial: true}  # the pretrained model is the baseline
  model: {keep: {metric: loss}}
  silos:
    - {name: silo-1, dataset: statements}
    - {name: silo-2, dataset: types, config: {subject: types}}
    - {name: silo-3, dataset: texts, config: {subject: texts}}
