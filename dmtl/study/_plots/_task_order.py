"""The order of the tasks in the matrices of relations and of trust, which all panels with the same tasks share."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import numpy as np

from dmtl.study._plots.course import Course, Member

_Task = tuple[str, int]
"""The name of a task, and the number of earlier ranks with that name."""


def order_members(courses: Sequence[Course]) -> list[list[Member]]:
    """Return the members of each course, with similar tasks side by side and those without a sound model last.

    Similarities are means over the courses with the same tasks. The first that assigns clusters also groups them.
    """
    members_by_task = [_key_members(course) for course in courses]
    orders = {
        tasks: _order_tasks([members for members in members_by_task if members.keys() == tasks])
        for tasks in {frozenset(members) for members in members_by_task}
    }
    return [[members[task] for task in orders[frozenset(members)]] for members in members_by_task]


def _key_members(course: Course) -> dict[_Task, Member]:
    members: dict[_Task, Member] = {}
    for member in course.members:
        members[member.label, sum(label == member.label for label, _ in members)] = member
    return members


def _order_tasks(panels: Sequence[dict[_Task, Member]]) -> list[_Task]:
    """Return the tasks of the panels in the order of a hierarchical clustering of their mean similarities."""
    from scipy.cluster.hierarchy import leaves_list, linkage

    similarities = defaultdict[tuple[_Task, _Task], list[float]](list)
    for members in panels:
        related_tasks = [task for task, member in members.items() if member.relations]
        for task in related_tasks:
            for other_task, value in zip(related_tasks, members[task].relations, strict=False):
                similarities[task, other_task].append(float(np.nan_to_num(value or 0.0)))
    tasks = [task for task in panels[0] if (task, task) in similarities]
    if len(tasks) > 1:
        pairs = ((task, other_task) for index, task in enumerate(tasks) for other_task in tasks[index + 1 :])
        distances = [max(1 - sum(similarities[pair]) / (len(similarities[pair]) or 1), 0) for pair in pairs]
        tasks = [tasks[index] for index in leaves_list(linkage(distances, "average"))]
    clustered = next((members for members in panels if any(member.cluster for member in members.values())), panels[0])
    tasks.sort(key=lambda task: clustered[task].cluster or 0)
    return [*tasks, *(task for task in panels[0] if task not in tasks)]
