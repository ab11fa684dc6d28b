# Adds an archive in S3 to docker-compose.yml (docs/operating/archive.md).
#
#   mkdir -m 700 ~/keelson && etcdutl archive keygen ~/keelson/archive.key && chmod 444 ~/keelson/archive.key
#   export KEELSON_ARCHIVE_KEY_FILE=~/keelson/archive.key ETCD_ARCHIVE_URL=s3://BUCKET/PREFIX
#   export AWS_ACCESS_KEY_ID=... AWS_SECRET_ACCESS_KEY=... AWS_REGION=...
#   docker compose -f deploy/compose/docker-compose.yml -f deploy/compose/archive.yml up -d
#
# The members have no capability to read another user's file, so the directory protects the key, not its mode.
x-archive: &archive
  secrets: [archive-key]
  environment:
    ETCD_ARCHIVE_URL: ${ETCD_ARCHIVE_URL:?set it to s3://BUCKET/PREFIX}
    ETCD_ARCHIVE_KEY_FILE: /run/secrets/archive-key
    # These are passed on if they are set.
    AWS_ACCESS_KEY_ID:
    AWS_SECRET_ACCESS_KEY:
    AWS_REGION:
    AWS_ENDPOINT_URL:
    AWS_CHECKSUM_ALGORITHM:
    SSL_CERT_FILE:

services:
  etcd1: *archive
  etcd2: *archive
  etcd3: *archive

secrets:
  archive-key:
    file: ${KEELSON_ARCHIVE_KEY_FILE:?set it to a file from etcdutl archive keygen}
