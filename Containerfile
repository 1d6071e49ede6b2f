# The image of Keyward (docs/start/install.md). `make package` builds the same image without an engine.
#   docker build --file Containerfile --tag keyward .

FROM rust:1.100.1-bookworm AS build
WORKDIR /src
COPY . .
RUN make build LTO=fat PGO=true && deploy/package/image-root.sh target/pgo/bin /image

# deploy/package/image.py reads this stage.
FROM scratch
COPY --from=build /image/ /
LABEL org.opencontainers.image.title="Keyward"
LABEL org.opencontainers.image.description="Self-hosted, AWS-KMS-compatible key management"
LABEL org.opencontainers.image.licenses="Apache-2.0"
ENV PATH=/usr/bin
USER 65532:65532
VOLUME /var/lib/keyward
ENTRYPOINT ["/usr/bin/keyward"]
# Without arguments: a development Region, with public credentials and without TLS. The check is only for that Region.
EXPOSE 4599/tcp 4600/tcp
HEALTHCHECK --interval=2s --timeout=10s --start-period=120s --retries=5 \
    CMD ["/usr/bin/keyward", "dev", "ready", "--data", "/var/lib/keyward"]
CMD ["dev", "up", "--data", "/var/lib/keyward", "--listen", "0.0.0.0:4599", "--fixed-credentials", "--ui-listen", "0.0.0.0:4600"]
