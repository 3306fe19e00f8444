"""Make ministack's S3 encrypt, copy and serve objects as AWS does."""
