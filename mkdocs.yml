# The manual as a site: `.venv/bin/mkdocs serve` shows it, and `mkdocs build --strict` checks it.
site_name: meshpacs
site_dir: build/site
use_directory_urls: false
hooks: [scripts/manual/hooks.py]
extra_css: [manual.css]

theme:
  name: readthedocs
  custom_dir: scripts/manual/theme
  highlightjs: false  # it would be loaded from another host

plugins:
  - search:
      min_search_length: 2  # AE, S3
      separator: '[\s=-]+'  # finds health.share in health.share=founders

markdown_extensions:
  - toc:
      permalink: true

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Overview: README.md
  - Tutorial:
      - tutorial.md
  - Guides:
      - Install:
          - install.md
          - sizing.md
          - disks.md
          - s3.md
          - windows.md
          - unattended.md
      - Connect:
          - connect-clinics.md
          - connect-modalities.md
          - dicomweb.md
          - practice-software.md
          - gdt.md
          - forwarding.md
          - migration.md
          - go-live.md
      - Keep studies safe:
          - replication.md
          - prefetch.md
          - backup-and-restore.md
      - Operate:
          - administration.md
          - monitoring.md
          - troubleshooting.md
          - update.md
          - leave.md
      - Read and report:
          - web-page.md
          - text-search.md
          - viewer.md
          - reports.md
          - questions.md
          - share-studies.md
      - Protect patients:
          - patients-and-privacy.md
          - patient-data.md
          - patient-matching.md
          - restrictions.md
          - erasure.md
      - Research and teach:
          - python.md
          - deidentification.md
          - research.md
          - counts.md
          - datasets.md
          - teaching.md
      - Simulate:
          - simulator.md
          - own-protocols.md
          - own-policies.md
  - Reference:
      - commands.md
      - settings.md
      - typed-values.md
      - home.md
      - admin-api.md
      - json-output.md
      - metrics.md
      - conformance.md
      - dicom.md
      - practice-messages.md
      - research-formats.md
      - interop.md
      - simulator-keys.md
      - glossary.md
      - CHANGES.md
  - Design:
      - architecture.md
      - decisions.md
      - security.md
      - reliability.md
      - performance.md
      - Protocol:
          - protocol.md
          - protocol-messages.md
          - protocol-search.md
          - protocol-replication.md
          - protocol-notes.md
          - protocol-features.md
      - CONTRIBUTING.md
