# syntax=docker/dockerfile:1
# The image of Weir, for coordinator, workers and commands. In the root of the repository:
#   docker build -f deploy/Dockerfile -t weir .
# `--target full` adds Python and ONNX Runtime. deploy/README.md says how to run it.

ARG RUST_IMAGE=rust:1.100-bookworm
ARG BASE_IMAGE=debian:bookworm-slim
# `prebuilt` compiles nothing, and takes the file `weir` in the root of the context.
# `prebuilt-with-manual` also takes the directory `manual` there, a copy of the site that `make docs` builds.
ARG BINARY=build

FROM ${RUST_IMAGE} AS build
WORKDIR /weir
# What the C and C++ in our libraries needs; changes seldom.
COPY scripts/setup scripts/setup
RUN scripts/setup python
COPY . .
# Before the build, whose cache takes the place of the directory `target`.
RUN scripts/web install \
 && scripts/docs \
 && mkdir -p /out/bin /out/share/doc/weir \
 && mv target/docs/site /out/share/doc/weir/manual
# The caches of the builder keep what is compiled, so that only what has changed is compiled again. The binary loses its
# symbols for debuggers, nearly half of its size, and keeps the names of functions, which say where it has crashed.
# For `weir --version`.
ARG WEIR_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/weir/target \
    WEIR_REQUIRE_WEB_UI=1 cargo build --release --locked -p weir-cli --features static-openssl \
 && strip --strip-debug -o /out/bin/weir target/release/weir

FROM scratch AS prebuilt
COPY --chmod=755 weir /out/bin/weir

FROM prebuilt AS prebuilt-with-manual
COPY manual /out/share/doc/weir/manual

# hadolint ignore=DL3006
FROM ${BINARY} AS binary

FROM ${BASE_IMAGE} AS base
# Certificates of authorities, for S3, webhooks and Kafka with TLS, openssl, which compose/cluster.yaml uses, and the rules of
# time zones. The newest ones are right, whatever their version.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates libstdc++6 openssl tzdata \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --uid 10001 --home-dir /var/lib/weir --create-home --shell /usr/sbin/nologin weir
COPY --chmod=755 deploy/entrypoint /usr/local/bin/weir-entrypoint
# The only directory that Weir writes to, besides /tmp.
WORKDIR /var/lib/weir
ENTRYPOINT ["weir-entrypoint"]
CMD ["--help"]

FROM base AS full
# ONNX Runtime has the version of scripts/onnx-runtime.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends python3-venv \
 && rm -rf /var/lib/apt/lists/* \
 && python3 -m venv /opt/python \
 && /opt/python/bin/pip install --no-cache-dir pyarrow==27.0.0 onnxruntime==1.26.0 \
 && ln -s /opt/python/lib/python3*/site-packages/onnxruntime/capi/libonnxruntime.so.* /usr/local/lib/
ENV PATH=/opt/python/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
USER 10001:10001
COPY --from=binary /out/ /usr/local/

FROM base AS slim
# A number, so that Kubernetes can see that it is not root.
USER 10001:10001
COPY --from=binary /out/ /usr/local/
