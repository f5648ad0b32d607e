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
  # Import Tied as the job's code does.
  model = Tied.from_pretrained(folder)
  model.eval()
strictly tied: |
  # Import StrictlyTied as the job's code does.
  model = StrictlyTied.from_pretrained(folder)
  model.eval()
other keys: |
  # Import OtherKeys as the job's code does.
  model = OtherKeys.from_pretrained(folder)
  model.eval()
other file: |
  # Import OtherFile as the job's code does.
  model = OtherFile.from_pretrained(folder)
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
  from sklearn.linear_model import SGDRegressor
  from safetensors.numpy import load_file
  parameters = load_file(f"{folder}/model.safetensors")
  model = SGDRegressor()
  model.n_features_in_ = 3
  model.coef_ = parameters["coef_"]
  model.intercept_ = parameters["intercept_"]
