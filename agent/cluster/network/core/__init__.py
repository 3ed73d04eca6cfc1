"""Path selection and fair queuing between regions, without I/O."""
