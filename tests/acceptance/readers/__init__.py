"""
The readers matrix: who can read the result of each upload, move and copy, through each front end.

- ``front_ends``: performs one operation through one front end
- ``matrix``: generates the cases, runs them and formats their results
- ``released.txt``: the results of 0.4.0, which never change
- ``test_matrix``: declares every difference from those results
"""
