"""Fuzzing of all code that reads untrusted bytes: ``make hunt NAME=fuzz``, and briefly ``make test``.

``targets`` lists the readers and their rules. ``formats`` splits inputs into pieces that can be changed.
``engine`` runs a target: guided by coverage if atheris can be installed, else at random.
"""
