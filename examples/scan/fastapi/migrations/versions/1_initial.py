"""Creates the tables."""

import sqlalchemy as sa
from alembic import op

revision = "1"
down_revision = None


def upgrade():
    money, time = sa.Numeric(12, 2), sa.DateTime(timezone=True)
    op.create_table(
        "account",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("email", sa.String(200), nullable=False, unique=True),
        sa.Column("balance", money, nullable=False),
        sa.Column("created_at", time, nullable=False, server_default=sa.func.now()),
    )
    op.create_table(
        "concert",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("seats", sa.Integer, nullable=False),
    )
    op.create_table(
        "booking",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("concert_id", sa.Integer, sa.ForeignKey("concert.id"), nullable=False),
        sa.Column("account_id", sa.Integer, sa.ForeignKey("account.id"), nullable=False),
        sa.UniqueConstraint("concert_id", "account_id"),
    )
    op.create_table(
        "payment",
        sa.Column("id", sa.Uuid, primary_key=True),
        sa.Column("account_id", sa.Integer, sa.ForeignKey("account.id"), nullable=False),
        sa.Column("amount", money, nullable=False),
        sa.Column("status", sa.Enum("PAID", "REFUNDED", name="paymentstatus"), nullable=False),
        sa.Column("refunded_at", time),
    )
