# Zensical's settings for the manual's site. build.py adds the pages and the navigation.
site_name: sidecar-operator
site_description: A sidecar injector for Kubernetes, with a load balancer, an S3 cache, a TCP and UDP proxy and a key-value store
site_url: !ENV [SITE_URL, ""]
docs_dir: pages

# A link to a missing page or heading fails the build.
validation: {invalid_links: true, invalid_link_anchors: true}

theme:
  font: false # The site loads nothing from other hosts.
  icon: {logo: material/motorbike}
  features:
  - content.code.copy
  - navigation.footer
  - navigation.sections
  - navigation.tabs
  - navigation.top
  - search.highlight
  # The drawings follow the system's color scheme, so the site has no switch of its own.
  palette:
  - {media: "(prefers-color-scheme: light)", scheme: default}
  - {media: "(prefers-color-scheme: dark)", scheme: slate}
extra_css: [site.css]

markdown_extensions:
- pymdownx.highlight
- pymdownx.superfences
- sane_lists
- tables
- toc:
    permalink: true
    toc_depth: 3
    # The anchors must be the same as on GitHub, because the pages are read in both places.
    slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
