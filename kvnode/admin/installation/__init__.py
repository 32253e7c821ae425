"""The folders of `kvnode init`: their names and contents. The tools that use or change them ask this package."""
