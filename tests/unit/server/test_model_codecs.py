"""Each client gets the model in a form that it can decode."""

import numpy as np

from umbel.server.served_model import ServedModel
from umbel.tensors.layout import Layout


async def test_an_older_client_gets_the_exact_model_until_one_is_made_in_its_int8() -> None:
    layout = Layout.of({"w": np.zeros(300, np.float32), "b": np.zeros(10, np.float32)})
    model = ServedModel(layout, layout.empty(), 0, 3, "int8-tensors")
    await model.publish(0)
    agreed = [model.agree(features) for features in ([], ["encoded-models"], ["encoded-models", "int8-tensors"])]
    assert [model.available(0, codec) for codec in agreed] == ["", "", "int8-tensors"]
    await model.publish(1)
    assert [model.available(1, codec) for codec in agreed] == ["", "int8", "int8-tensors"]
    assert len({model.digest_of(1, codec) for codec in agreed}) == 3
