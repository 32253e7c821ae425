# `make docs` builds this. The hook adds the README as the home page, and takes the navigation from docs/index.md.
site_name: kvnode
site_dir: build/manual
use_directory_urls: false  # The pages also work without a web server.
hooks: [docs/mkdocs_hook.py]
exclude_docs: "!.*"  # Pages link to files such as .importlinter, which MkDocs leaves out by default.
theme:
  name: mkdocs
  highlightjs: false  # It would be loaded from another site.
markdown_extensions: [pymdownx.superfences, sane_lists]  # for code blocks in numbered lists
validation:
  nav:
    omitted_files: ignore
  links:
    absolute_links: warn
    anchors: warn
    unrecognized_links: warn
