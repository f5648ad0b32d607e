# The loading code on this release's model cards, for each model of card_models.py.
plain: |
  from safetensors.torch import load_file
  # `model` is a Linear, made with the same settings as in the training.
  model.load_state_dict(load_file(f"{folder}/model.safetensors"))
  model.eval()
module dict: |
  from safetensors.torch import load_file
  # `model` is a ModuleDict, made with the same settings as in the training.
  model.load_state_dict(load_file(f"{folder}/model.safetensors"))
  model.eval()
tied: |
  from safetensors.torch import load_file
  # `model` is a Tied, made with the same settings as in the training.
  model.load_state_dict(load_file(f"{folder}/model.safetensors"))
  model.eval()
strictly tied: |
  from safetensors.torch import load_file
  # `model` is a StrictlyTied, made with the same settings as in the training.
  model.load_state_dict(load_file(f"{folder}/model.safetensors"))
  model.eval()
other keys: |
  from safetensors.torch import load_file
  # `model` is a OtherKeys, made with the same settings as in the training.
  model.load_state_dict(load_file(f"{folder}/model.safetensors"))
  model.eval()
other file: |
  from safetensors.torch import load_file
  # `model` is a OtherFile, made with the same settings as in the training.
  model.load_state_dict(load_file(f"{folder}/model.safetensors"))
  model.eval()
transformers: |
  from transformers import BertModel
  model = BertModel.from_pretrained(folder)
  # This folder has no tokenizer or processor. Prepare the inputs as the job's code does.
peft: |
  from peft import PeftModel
  # `base` is a Sequential, made as in the training, but without the adapter.
  model = PeftModel.from_pretrained(base, folder)
keras: |
  import keras
  model = keras.saving.load_model(f"{folder}/model.keras")  # pass classes of your own as custom_objects
sklearn: |
  from safetensors.numpy import load_file
  parameters = load_file(f"{folder}/model.safetensors")
