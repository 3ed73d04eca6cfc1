"""Models: trained here, evaluated elsewhere (`core/models/forest.py`). The only importer of lightgbm (the extra `ml`)."""
