# Objects that collide with the built-ins as stock add-ons do. The templates are plain YAML, so kubectl reads them too.
apiVersion: v2
name: replacements
version: 1.0.0
