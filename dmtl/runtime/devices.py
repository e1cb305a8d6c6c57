"""Keeps the models of a run on the GPU that computes their gradients if all its components allow that, and says so."""

from __future__ import annotations

from collections.abc import Sequence

from dmtl.core.device.ability import find_host_component
from dmtl.core.device.array import LONG
from dmtl.core.device.node import DeviceNode
from dmtl.core.node import Node
from dmtl.core.types import Algorithm, Attack, Task
from dmtl.planner.building.devices import count_gpus, get_task_device, is_device_wanted, name_device
from dmtl.planner.plan import Plan


def place_nodes(plan: Plan, nodes: Sequence[Node]) -> Sequence[Node]:
    """Return the nodes of a process, as ``DeviceNode`` if their models can stay on the device of their tasks."""
    device = get_task_device(nodes[0].task)
    if not is_device_wanted(device) or _find_obstacle(plan, nodes):
        return nodes
    return [DeviceNode(node, device) for node in nodes]


def _find_obstacle(plan: Plan, nodes: Sequence[Node]) -> str:
    """Return a clause on why the models must stay on the host, or an empty string."""
    if len({get_task_device(node.task) for node in nodes}) > 1:
        return "the ranks of this process have different devices"
    if min(node.message_shape[1] for node in nodes) < LONG:
        return f"vectors of fewer than {LONG:,} numbers are faster there"
    if plan.config.asynchronous:
        return "asynchronous ranks need numpy"
    if plan.compressor:
        return "the compressor needs numpy"
    if plan.config.tune or plan.config.stream:  # The user knows these options, and not the classes behind them.
        return f"{'tuning' if plan.config.tune else 'a stream'} needs numpy"
    # The attacks of other processes count too, so that all processes of a run say the same.
    components: list[object] = [faults.attack for faults in plan.byzantine.values()]
    components += [part for node in nodes for part in (node.algorithm, node.screen, node.attack, node.task)]
    if (component := find_host_component(*components)) is not None:
        return f"{_name_component(component)} needs numpy"
    return ""


def _name_component(component: object) -> str:
    kinds = {Algorithm: "method", Attack: "attack", Task: "task"}
    kind = next((word for cls, word in kinds.items() if isinstance(component, cls)), "screen")
    return f"the {kind} {type(component).__name__}"


def describe_device(plan: Plan, nodes: Sequence[Node], is_simulation: bool) -> str:
    """Return a note on where the neural networks of a process compute, or an empty string if it has none."""
    device = get_task_device(nodes[0].task)
    if not device:
        return ""
    name = "the CPU" if device == "cpu" else name_device(device)
    if isinstance(nodes[0], DeviceNode):
        note = f"models and gradients stay on {name}"
    elif is_device_wanted(device):
        note = f"gradients are computed on {name}, and models stay on the host, because {_find_obstacle(plan, nodes)}"
    else:
        note = f"gradients are computed on {name}"
    gpu_count = count_gpus(device)
    if is_simulation and gpu_count > 1:
        note += f". A simulation uses one of the {gpu_count} GPUs; mpirun and the workers of a study use all"
    return note
