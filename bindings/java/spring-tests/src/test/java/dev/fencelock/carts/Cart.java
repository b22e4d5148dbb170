package dev.fencelock.carts;

import dev.fencelock.spring.Product;
import jakarta.persistence.Cacheable;
import jakarta.persistence.CascadeType;
import jakarta.persistence.CollectionTable;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Embedded;
import jakarta.persistence.Entity;
import jakarta.persistence.FetchType;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.JoinColumn;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.Version;
import java.util.ArrayList;
import java.util.List;
import org.hibernate.annotations.Cache;
import org.hibernate.annotations.CacheConcurrencyStrategy;
import org.hibernate.annotations.NaturalId;
import org.hibernate.annotations.NaturalIdCache;

/** An entity with parts. It has a package of its own, so that other tests don't map it. */
@Entity
@Cacheable
@NaturalIdCache
public class Cart {
    public static final String[] TABLES = {
        "CREATE TABLE cart (id int PRIMARY KEY, code text, cents int)",
        "CREATE TABLE voucher (cart int, cents int)",
        "CREATE TABLE item (id serial PRIMARY KEY, cart int, amount int, version int, product int)"
    };

    /** Cart 1 has the code "a", 100 cents, a voucher of 10 cents and the item 1001. */
    public static final String[] ROWS = {
        "DELETE FROM item",
        "DELETE FROM cart",
        "DELETE FROM voucher",
        "INSERT INTO voucher VALUES (1, 10)",
        "INSERT INTO cart VALUES (1, 'a', 100)",
        "INSERT INTO item VALUES (1001, 1, 1, 0)"
    };

    @Embeddable
    public static class Credit {
        public int cents;
    }

    @Entity(name = "item")
    public static class Item {
        @Id
        @GeneratedValue(strategy = GenerationType.IDENTITY)
        public Integer id;

        public int amount;
        @Version public int version;

        @ManyToOne(cascade = CascadeType.MERGE)
        @JoinColumn(name = "product")
        public Product product;
    }

    @Id public Integer id;

    @NaturalId(mutable = true)
    public String code;

    @Embedded public Credit credit;

    @OneToMany(cascade = CascadeType.ALL, fetch = FetchType.LAZY)
    @JoinColumn(name = "cart")
    @Cache(usage = CacheConcurrencyStrategy.READ_WRITE)
    public List<Item> items = new ArrayList<>();

    @ElementCollection
    @CollectionTable(name = "voucher", joinColumns = @JoinColumn(name = "cart"))
    public List<Credit> vouchers = new ArrayList<>();

    /** Also works on a lazy proxy, unlike the field. */
    public Credit credit() {
        return credit;
    }
}
