# Builds fencelock's wheel from its sources in the folder `fencelock`, and installs it in an image
# without Rust. No test builds this image.
FROM python:3.15 AS wheel
COPY --from=rust:1.100 /usr/local/cargo /usr/local/cargo
COPY --from=rust:1.100 /usr/local/rustup /usr/local/rustup
ENV RUSTUP_HOME=/usr/local/rustup PATH=/usr/local/cargo/bin:$PATH
COPY fencelock /fencelock
RUN pip wheel --wheel-dir /wheels /fencelock/bindings/python

FROM python:3.15-slim
RUN --mount=from=wheel,source=/wheels,target=/wheels pip install --no-index --find-links /wheels fencelock
