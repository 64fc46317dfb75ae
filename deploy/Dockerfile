# One node of a Coterie cluster. Build the image in the top folder of the checkout:
#
#     docker build --file deploy/Dockerfile --tag coterie .
#
# All packages come from the lock files, and their hashes are checked. They are built without
# isolation, so that no build step downloads anything else.

FROM python:3.11.14-slim-bookworm AS build

ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore

WORKDIR /source
COPY requirements/build.lock requirements/deploy.lock ./requirements/
RUN python -m venv /build \
    && /build/bin/pip install --no-deps --require-hashes --requirement requirements/build.lock \
    && /build/bin/pip wheel --no-deps --no-build-isolation --require-hashes \
        --wheel-dir /wheels --requirement requirements/deploy.lock

COPY pyproject.toml README.md LICENSE ./
COPY cluster ./cluster
# The final environment has no pip and no compiler.
RUN /build/bin/pip wheel --no-build-isolation --no-deps --wheel-dir /wheels . \
    && python -m venv --without-pip /opt/coterie \
    && /build/bin/pip --python /opt/coterie install --no-index --no-deps /wheels/*.whl


FROM python:3.11.14-slim-bookworm

# Use numbers instead of names, so that Kubernetes can verify that this is not root.
RUN groupadd --system --gid 10001 coterie \
    && useradd --system --uid 10001 --gid 10001 --no-create-home --home-dir /nonexistent \
        --shell /usr/sbin/nologin coterie \
    && install --directory --owner 10001 --group 10001 --mode 0700 /var/lib/coterie

COPY --from=build /opt/coterie /opt/coterie

# Listen on all interfaces of the container; the host decides which ports it publishes. Because other
# machines can then connect, a node refuses to start without COTERIE_SECRET (or its file), and clients
# need access tokens.
ENV PATH=/opt/coterie/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1 \
    COTERIE_DATA=/var/lib/coterie \
    COTERIE_HTTP=0.0.0.0:7101 \
    COTERIE_ACCESS=on \
    COTERIE_LISTEN=0.0.0.0:7201 \
    COTERIE_LOG_FORMAT=json

USER 10001:10001
WORKDIR /var/lib/coterie
VOLUME /var/lib/coterie
EXPOSE 7101 7201

# On SIGTERM, the node transfers its leadership and completes the requests in progress. It is process
# 1 (exec form, without a shell), so it receives the signal directly.
STOPSIGNAL SIGTERM
# Docker can set http_proxy and https_proxy in every container, but the check must reach this node.
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s --retries=3 \
    CMD ["python", "-c", "import os, ssl, urllib.request as web; os.environ['no_proxy'] = '*'; s = 's' * ('COTERIE_HTTP_TLS_CERT' in os.environ); web.urlopen(f'http{s}://127.0.0.1:7101/readyz', timeout=2, context=ssl._create_unverified_context())"]

ENTRYPOINT ["coterie"]
CMD ["serve"]
