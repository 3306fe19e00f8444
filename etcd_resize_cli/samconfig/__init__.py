"""Read and complete sam's configuration file, so that the command and ``sam deploy`` agree about a stack."""
