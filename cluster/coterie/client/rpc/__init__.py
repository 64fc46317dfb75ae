"""Send one request to the cluster: endpoints, retries and connections."""
