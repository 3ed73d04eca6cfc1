"""Parses time series from CSV files as dashboards and spreadsheets export them."""
