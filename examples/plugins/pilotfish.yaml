# Copy a plugin beside your own configuration, and add its entry.
plugins:
  - { name: maintenance, path: maintenance.py, config: { file: ./closed } }
  - { name: tenants, path: tenants.py }
  - { name: security, path: security.py }
  - { name: selective, path: selective.py, config: { ttl_min: 10s } }
  - { name: alarm, path: alarm.py, config: { tell: watch } }
