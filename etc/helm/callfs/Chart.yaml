apiVersion: v2
name: callfs
description: A self-hosted file server with a web UI, WebDAV, SFTP, an S3-compatible API and a REST API
type: application
version: 0.8.0-dev0
appVersion: "0.8.0.dev0"
