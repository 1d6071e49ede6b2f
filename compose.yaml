# A development Region with public credentials (docs/develop/ci.md): docker compose up --wait
# AWS_ENDPOINT_URL=http://127.0.0.1:4599 AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_DEFAULT_REGION=eu-west-1
# Give AWS_ENDPOINT_URL_KMS, AWS_ENDPOINT_URL_STS and AWS_ENDPOINT_URL_IAM that URL too.
# Other services of this file reach it at http://keyward:4599.
name: keyward
services:
  keyward:
    image: keyward:latest
    # The image is in no registry: load that of `make package`, or run `docker compose build`.
    pull_policy: never
    build:
      context: .
      dockerfile: Containerfile
    environment:
      KEYWARD_DEV_REGION: eu-west-1
    ports:
      # Without 127.0.0.1, other machines could use every key.
      - "127.0.0.1:4599:4599"
      # The web console. `docker compose logs` shows the address that signs you in.
      - "127.0.0.1:4600:4600"
    volumes:
      - development:/var/lib/keyward
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
volumes:
  development:
