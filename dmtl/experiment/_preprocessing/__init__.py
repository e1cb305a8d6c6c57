"""The base classes of ``Datasets``. Each adds one step to the last: splitting, disclosure, imputation, scaling."""
