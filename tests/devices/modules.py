"""Small modules for rows of 64 features, with enough parameters to belong on a device."""

import torch
from torch import nn


def plain(features, classes):
    return nn.Sequential(nn.Linear(features, 24), nn.Tanh(), nn.Linear(24, classes))


def with_dropout(features, classes):
    return nn.Sequential(nn.Linear(features, 24), nn.Tanh(), nn.Dropout(0.2), nn.Linear(24, classes))


def with_norm(features, classes):
    return nn.Sequential(nn.Linear(features, 24), nn.BatchNorm1d(24), nn.Tanh(), nn.Linear(24, classes))


def partly_frozen(features, classes):
    return nn.Sequential(nn.Linear(features, features).requires_grad_(False), *plain(features, classes))


def convolutional(classes):
    return nn.Sequential(
        nn.Unflatten(1, (1, 8, 8)), nn.Conv2d(1, 4, 3), nn.Tanh(), nn.Flatten(), nn.Linear(144, classes)
    )


class Capped(nn.Linear):
    """A layer that gives its weight new memory. The cap is too high to change a number."""

    def forward(self, x):
        self.weight.data = self.weight.data.renorm(2, 0, 1000.0)
        return super().forward(x)


def capped(features, classes):
    return nn.Sequential(Capped(features, 24), nn.Tanh(), Capped(24, classes))


class Branching(nn.Sequential):
    def forward(self, x):
        return super().forward(x if x.sum() > 0 else -x)


def branching(features, classes):
    return Branching(*plain(features, classes))


class Recurrent(nn.Module):
    def __init__(self, classes):
        super().__init__()
        self.lstm = nn.LSTM(8, 12, num_layers=2, dropout=0.1, batch_first=True)
        self.head = nn.Linear(12, classes)

    def forward(self, x):
        return self.head(self.lstm(x.view(-1, 8, 8))[0][:, -1])


class Flattening(Recurrent):
    def forward(self, x):
        self.lstm.flatten_parameters()
        return super().forward(x)


class Unused(nn.Module):
    def __init__(self, features, classes):
        super().__init__()
        self.used = plain(features, classes)
        self.unused = nn.Parameter(torch.ones(3))

    def forward(self, x):
        return self.used(x)
